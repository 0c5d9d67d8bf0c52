package corefile

import (
	"slices"
	"strings"

	"github.com/coredns/caddy/caddyfile"
)

// Rejected reports whether CoreDNS's own parser rejects files[name], so that a running CoreDNS
// keeps its previous configuration. An error from [Parse] does not show that, because CoreDNS
// accepts some unbalanced braces. Rejected returns false if an import cannot be resolved. It does
// not check the names or options of plugins.
func Rejected(name string, files Files) bool {
	e := expander{files: files, snippets: map[string][]Directive{}}
	var text strings.Builder
	if !e.inline(&text, []string{name}) {
		return false
	}
	_, err := caddyfile.Parse(name, strings.NewReader(text.String()), nil)
	return err != nil
}

// inline writes the last file in stack to out, with the contents of the files that it imports.
// CoreDNS's parser would look for those at paths that exist only in CoreDNS's pods.
func (e *expander) inline(out *strings.Builder, stack []string) (ok bool) {
	for line := range strings.SplitSeq(e.files[stack[len(stack)-1]], "\n") {
		d := Directive{Words: tokens(line)}
		if len(d.Words) > 0 && strings.HasPrefix(d.Name(), "(") {
			e.snippets[d.Name()] = []Directive{} // CoreDNS's parser expands snippets, so only the name matters
		}
		if !slices.Contains(d.Words, "import") {
			out.WriteString(line + "\n")
			continue
		}

		names, err := e.targets(d, stack[0])
		if err != nil || d.Name() != "import" {
			return false
		}
		for _, name := range names {
			if _, isSnippet := e.snippets[name]; isSnippet {
				out.WriteString(line + "\n")
			} else if slices.Contains(stack, name) || !e.inline(out, append(stack, name)) {
				return false
			}
		}
	}
	return true
}

// tokens returns the words of a line, without quotes and comments.
func tokens(line string) (words []string) {
	d := caddyfile.NewDispenser("", strings.NewReader(line))
	for d.Next() {
		words = append(words, d.Val())
	}
	return words
}
