package config

import (
	"fmt"
	"os"
	"reflect"
	"regexp"
	"strings"
	"testing"
)

// TestReference checks that the tables in docs/configuration.md match the tags in
// config.go. The introduction is written by hand.
func TestReference(t *testing.T) {
	const file, tables = "../../docs/configuration.md", "\n## Keys\n"
	page, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	head, _, ok := strings.Cut(string(page), tables)
	if !ok {
		t.Fatalf("%s has no heading for the tables", file)
	}
	var b strings.Builder
	writeSection(&b, reflect.TypeFor[Config](), "")
	golden(t, file, head+tables+b.String()+"\n## All keys with their defaults\n\n```yaml\n"+Default().String()+"```\n")
}

// quoted matches a 'word' in a struct tag, which cannot contain backquotes.
var quoted = regexp.MustCompile(`(^|[ (])'([^']*)'`)

// writeSection writes a table of the section's keys, and then the sections in it.
func writeSection(b *strings.Builder, section reflect.Type, path string) {
	b.WriteString("\n| Key | Allowed | Default | Meaning |\n|---|---|---|---|\n")
	writeRows(b, section, path)
	for i, name := range keyNames(section) {
		if field := section.Field(i); isSection(field.Type) {
			fmt.Fprintf(b, "\n### %s\n\n%s\n", path+name, field.Tag.Get("doc"))
			writeSection(b, field.Type, path+name+".")
		}
	}
}

func writeRows(b *strings.Builder, section reflect.Type, path string) {
	for i, name := range keyNames(section) {
		field := section.Field(i)
		if isSection(field.Type) {
			continue
		}
		byDefault := ""
		if text := field.Tag.Get("default"); text != "" {
			byDefault = "`" + text + "`"
		}
		fmt.Fprintf(b, "| `%s` | %s | %s | %s |\n", path+name, allowed(field.Type, field.Tag), byDefault, quoted.ReplaceAllString(field.Tag.Get("doc"), "$1`$2`"))
		if kind := field.Type.Kind(); kind == reflect.Map {
			writeRows(b, field.Type.Elem(), path+name+"[ZONE].")
		} else if kind == reflect.Slice && isSection(field.Type.Elem()) {
			writeRows(b, field.Type.Elem(), path+name+"[].")
		}
	}
}
