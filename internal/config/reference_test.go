package config

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"os"
	"reflect"
	"regexp"
	"strconv"
	"strings"
	"testing"
)

// TestReference checks that the tables in docs/reference/configuration.md match the fields in
// config.go. The introduction is written by hand.
func TestReference(t *testing.T) {
	const file, tables = "../../docs/reference/configuration.md", "\n## Keys\n"
	page, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	head, _, ok := strings.Cut(string(page), tables)
	if !ok {
		t.Fatalf("%s has no heading for the tables", file)
	}
	var b strings.Builder
	readComments(t).writeSection(&b, reflect.TypeFor[Config](), "")
	golden(t, file, head+tables+b.String()+"\n## All keys with their defaults\n\n```yaml\n"+Default().String()+"```\n")
}

// TestCommonSettings checks that the hand-written examples in docs/reference/configuration.md are
// valid.
func TestCommonSettings(t *testing.T) {
	page, err := os.ReadFile("../../docs/reference/configuration.md")
	if err != nil {
		t.Fatal(err)
	}
	examples := regexp.MustCompile("(?m)\\| `(\\w+: [^`]+)` \\|$").FindAllSubmatch(page, -1)
	if len(examples) == 0 {
		t.Fatal("the page has no examples")
	}
	for _, example := range examples {
		if _, err := Parse("example", example[1], nil); err != nil {
			t.Errorf("%s: %v", example[1], err)
		}
	}
}

// TestFlagHelp checks that help_generated.go matches the comments in config.go.
func TestFlagHelp(t *testing.T) {
	var b strings.Builder
	b.WriteString(`// Code generated from config.go by "go test ./internal/config -update". DO NOT EDIT.

package config

// flagHelp holds the description of each key, by its path.
var flagHelp = map[string]string{`)
	readComments(t).writeHelp(&b, reflect.TypeFor[Config](), "")
	b.WriteString("}\n")
	golden(t, "help_generated.go", b.String())
}

// comments holds the lines of each field's comment, by "Type.Field".
type comments map[string][]string

// readComments parses config.go, in which every field must have a comment.
func readComments(t *testing.T) comments {
	t.Helper()
	file, err := parser.ParseFile(token.NewFileSet(), "config.go", nil, parser.ParseComments)
	if err != nil {
		t.Fatal(err)
	}

	all := comments{}
	for node := range ast.Preorder(file) {
		spec, ok := node.(*ast.TypeSpec)
		if !ok {
			continue
		}
		section, ok := spec.Type.(*ast.StructType)
		if !ok {
			continue
		}
		for _, field := range section.Fields.List {
			name := spec.Name.Name + "." + field.Names[0].Name
			if field.Doc == nil {
				t.Errorf("%s has no comment", name)
			}
			all[name] = strings.Split(strings.TrimSpace(field.Doc.Text()), "\n")
		}
	}
	return all
}

func (c comments) lines(section reflect.Type, field reflect.StructField) []string {
	return c[section.Name()+"."+field.Name]
}

func (c comments) text(section reflect.Type, field reflect.StructField) string {
	return strings.Join(c.lines(section, field), " ")
}

// writeHelp writes an entry of flagHelp for each key in a section and below it.
func (c comments) writeHelp(b *strings.Builder, section reflect.Type, path string) {
	for i, name := range keyNames(section) {
		field := section.Field(i)
		if isSection(field.Type) {
			c.writeHelp(b, field.Type, path+name+".")
			continue
		}
		fmt.Fprintf(b, "\n\t%q: \"\"", path+name)
		for n, line := range c.lines(section, field) {
			if n > 0 {
				line = " " + line
			}
			b.WriteString(" +\n\t\t" + strconv.Quote(line))
		}
		b.WriteString(",\n")
	}
}

// quoted matches a 'word' in a description, which is code in Markdown.
var quoted = regexp.MustCompile(`(^|[ (])'([^']*)'`)

// writeSection writes a table of the section's keys, and then the sections in it.
func (c comments) writeSection(b *strings.Builder, section reflect.Type, path string) {
	b.WriteString("\n| Key | Allowed | Default | Meaning |\n|---|---|---|---|\n")
	c.writeRows(b, section, path)
	for i, name := range keyNames(section) {
		if field := section.Field(i); isSection(field.Type) {
			fmt.Fprintf(b, "\n### %s\n\n%s\n", path+name, c.text(section, field))
			c.writeSection(b, field.Type, path+name+".")
		}
	}
}

func (c comments) writeRows(b *strings.Builder, section reflect.Type, path string) {
	for i, name := range keyNames(section) {
		field := section.Field(i)
		if isSection(field.Type) {
			continue
		}
		byDefault := ""
		if text := field.Tag.Get("default"); text != "" {
			byDefault = "`" + text + "`"
		}
		meaning := quoted.ReplaceAllString(c.text(section, field), "$1`$2`")
		fmt.Fprintf(b, "| `%s` | %s | %s | %s |\n", path+name, allowed(field.Type, field.Tag), byDefault, meaning)

		if kind := field.Type.Kind(); kind == reflect.Map {
			c.writeRows(b, field.Type.Elem(), path+name+"[ZONE].")
		} else if kind == reflect.Slice && isSection(field.Type.Elem()) {
			c.writeRows(b, field.Type.Elem(), path+name+"[].")
		}
	}
}
