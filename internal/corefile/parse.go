package corefile

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"github.com/coredns/caddy/caddyfile"
)

// ErrUnmounted is wrapped by the error for a glob import without files. CoreDNS accepts that, so it
// may be running a configuration that is valid, but unknown here.
var ErrUnmounted = errors.New("matches no available file, so its ConfigMap may not be mounted")

// Files maps paths to the contents of files. Imports are matched by base name, because the
// directories that CoreDNS mounts them in are unknown. The rest of a path only keeps equal keys of
// different ConfigMaps apart.
type Files map[string]string

// ReadDir reads the files in dir and its subdirectories, by their relative paths. It follows
// symbolic links to files. A missing directory is treated as empty.
func ReadDir(dir string) (Files, error) {
	files := Files{}
	return files, files.read(dir, "")
}

// read adds the files below root/dir.
func (f Files) read(root, dir string) error {
	entries, err := os.ReadDir(filepath.Join(root, dir))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	for _, e := range entries {
		name := path.Join(dir, e.Name())
		switch {
		case strings.HasPrefix(e.Name(), ".."): // where kubelet keeps the versions of a volume
		case e.IsDir():
			if err := f.read(root, name); err != nil {
				return err
			}
		default:
			data, err := os.ReadFile(filepath.Join(root, name))
			if err != nil {
				return err
			}
			f[name] = string(data)
		}
	}
	return nil
}

// Parse parses files[name] and expands imports of snippets and of other files. An import that
// matches no file is an error, except for a glob in a directory named "custom". Errors start with
// "file:line:".
func Parse(name string, files Files) (Corefile, error) {
	e := expander{files: files, snippets: map[string][]Directive{}}
	lines, err := parseFile(name, files[name])
	if err != nil {
		return nil, err
	}
	lines, err = e.expand(lines, []string{name})
	if err != nil {
		return nil, err
	}
	// A server block without braces extends to the end of the file.
	if i := slices.IndexFunc(lines, func(d Directive) bool { return d.Body == nil }); i >= 0 {
		lines[i].Body = lines[i+1:]
		lines = lines[:i+1]
	}
	return lines, nil
}

// optionalDir is where k3s and AKS mount the ConfigMap coredns-custom, which need not exist. The
// manifest mounts it too.
const optionalDir = "custom"

// expander replaces imports with the directives that they refer to.
type expander struct {
	files    Files
	snippets map[string][]Directive // by "(name)"
}

// expand expands the imports in lines. stack lists the files and snippets being expanded.
func (e *expander) expand(lines []Directive, stack []string) ([]Directive, error) {
	out := []Directive{}
	for _, d := range lines {
		switch {
		case strings.HasPrefix(d.Name(), "(") && d.Body != nil:
			e.snippets[d.Name()] = d.Body
		case d.Name() == "import":
			imported, err := e.resolve(d, stack)
			if err != nil {
				return nil, err
			}
			out = append(out, imported...)
		case d.Body != nil:
			body, err := e.expand(d.Body, stack)
			if err != nil {
				return nil, err
			}
			d.Body = body
			out = append(out, d)
		default:
			out = append(out, d)
		}
	}
	return out, nil
}

// resolve returns the expanded directives of one import.
func (e *expander) resolve(d Directive, stack []string) ([]Directive, error) {
	names, err := e.targets(d, stack[0])
	if err != nil {
		return nil, err
	}
	var out []Directive
	for _, name := range names {
		if slices.Contains(stack, name) {
			return nil, fmt.Errorf("%s: import cycle through %s", d.Pos, name)
		}
		lines, isSnippet := e.snippets[name]
		if !isSnippet {
			lines, err = parseFile(name, e.files[name])
			if err != nil {
				return nil, err
			}
		}
		lines, err = e.expand(lines, append(stack, name))
		if err != nil {
			return nil, err
		}
		out = append(out, lines...)
	}
	return out, nil
}

// targets returns the snippet or the files that an import names. The root file never
// matches, since "custom/*" means another directory.
func (e *expander) targets(d Directive, root string) ([]string, error) {
	if len(d.Args()) != 1 {
		return nil, fmt.Errorf("%s: import takes one argument", d.Pos)
	}
	pattern := d.Args()[0]
	if snippet := "(" + pattern + ")"; e.snippets[snippet] != nil {
		return []string{snippet}, nil
	}
	var names []string
	for _, name := range slices.Sorted(maps.Keys(e.files)) {
		match, err := path.Match(path.Base(pattern), path.Base(name))
		if err != nil {
			return nil, fmt.Errorf("%s: import %s: %w", d.Pos, pattern, err)
		}
		if match && name != root {
			names = append(names, name)
		}
	}
	switch {
	case len(names) > 0:
	case !strings.ContainsAny(pattern, "*?["):
		return nil, fmt.Errorf("%s: imported file %s is not available", d.Pos, pattern)
	case path.Base(path.Dir(pattern)) != optionalDir:
		return nil, fmt.Errorf("%s: import %s %w", d.Pos, pattern, ErrUnmounted)
	}
	return names, nil
}

// parser builds directives from the tokens of one file.
type parser struct {
	tokens caddyfile.Dispenser
	file   string
	more   bool // there is a current token
}

func parseFile(name, text string) ([]Directive, error) {
	p := parser{tokens: caddyfile.NewDispenser(name, strings.NewReader(text)), file: name}
	p.next()
	lines, err := p.block()
	if err == nil && p.more {
		err = fmt.Errorf("%s: unexpected closing brace", p.pos())
	}
	return lines, err
}

func (p *parser) next()                { p.more = p.tokens.Next() }
func (p *parser) at(token string) bool { return p.more && p.tokens.Val() == token }
func (p *parser) pos() string          { return fmt.Sprintf("%s:%d", p.file, p.tokens.Line()) }

// block reads directives up to a closing brace or the end of the file.
func (p *parser) block() ([]Directive, error) {
	lines := []Directive{}
	for p.more && !p.at("}") {
		d, err := p.directive()
		if err != nil {
			return nil, err
		}
		lines = append(lines, d)
	}
	return lines, nil
}

// directive reads one logical line, and the block that it opens, if any.
func (p *parser) directive() (Directive, error) {
	d := Directive{Pos: p.pos()}
	d.Words = p.words()
	if len(d.Words) == 0 {
		return Directive{}, fmt.Errorf("%s: block without a name", d.Pos)
	}
	if !p.at("{") {
		return d, nil
	}

	p.next()
	body, err := p.block()
	if err != nil {
		return Directive{}, err
	}
	if !p.at("}") {
		return Directive{}, fmt.Errorf("%s: block is not closed", d.Pos)
	}
	p.next()
	d.Body = body
	return d, nil
}

// words reads one logical line. It continues after a quoted line break, and in a list of
// server addresses in which each is followed by a comma.
func (p *parser) words() (words []string) {
	line := p.tokens.Line()
	inList := true // every word so far ends in a comma
	for p.more && !p.at("{") && !p.at("}") {
		if p.tokens.Line() != line && !inList {
			break
		}
		word := p.tokens.Val()
		line = p.tokens.Line() + strings.Count(word, "\n")
		inList = inList && strings.HasSuffix(word, ",")
		words = append(words, word)
		p.next()
	}
	return words
}
