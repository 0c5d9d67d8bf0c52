package config

import (
	"flag"
	"reflect"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"
)

// Flags holds the keys given on the command line, each as a YAML document with that one
// key.
type Flags struct {
	given []*yaml.Node
}

// RegisterFlags defines a flag for every key, named by its path, such as cache.size.
// Parsing accepts any value: [Load] checks them together with the file.
func RegisterFlags(fs *flag.FlagSet) *Flags {
	flags := new(Flags)
	eachKey(reflect.ValueOf(Config{}), "", func(path string, key reflect.StructField, _ reflect.Value) {
		set := func(text string) error {
			n, err := flagNode(key.Type, text)
			if err != nil {
				return err
			}
			// Nest the value as in a file: cache.size becomes {cache: {size: ...}}.
			for _, name := range slices.Backward(strings.Split(path, ".")) {
				n = &yaml.Node{Kind: yaml.MappingNode, Content: []*yaml.Node{scalar(name), n}}
			}
			flags.given = append(flags.given, n)
			return nil
		}

		usage := flagHelp[path] + "\nAllowed: " + allowed(key.Type, key.Tag)
		if key.Type.Kind() == reflect.Bool || key.Type == reflect.TypeFor[AutoBool]() {
			fs.BoolFunc(path, usage, set)
		} else {
			fs.Func(path, usage, set)
		}
		fs.Lookup(path).DefValue = key.Tag.Get("default")
	})
	return flags
}

// flagNode converts a flag value to a YAML node. Lists are comma-separated; upstreams
// and zones are written in YAML.
func flagNode(t reflect.Type, text string) (*yaml.Node, error) {
	switch {
	case t.Kind() == reflect.Map, t.Kind() == reflect.Slice && isSection(t.Elem()):
		return parseYAML([]byte(text))
	case t.Kind() != reflect.Slice:
		return scalar(text), nil
	}
	list := &yaml.Node{Kind: yaml.SequenceNode}
	for entry := range strings.FieldsFuncSeq(text, func(r rune) bool { return r == ',' || r == ' ' }) {
		list.Content = append(list.Content, scalar(entry))
	}
	return list, nil
}

func scalar(text string) *yaml.Node {
	return &yaml.Node{Kind: yaml.ScalarNode, Tag: "!!str", Value: text}
}
