package config

import (
	"bytes"
	"cmp"
	"encoding"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"go.yaml.in/yaml/v3"
)

// Problems lists the validation errors of a configuration, each in one of these forms:
//
//	FILE:LINE: path.to.key: is "x", allowed: ...
//	--path.to.key: is "x", allowed: ...
type Problems []string

// Error returns the problems, one per line.
func (p Problems) Error() string { return strings.Join(p, "\n") }

// A reader sets the fields of a Config from a file and from flags.
type reader struct {
	file     string // for error messages
	inFlags  bool   // flags are being read, not the file
	problems Problems
	invalid  []string          // the paths of the keys that have problems
	given    map[string]string // by path: where the key was set, as a prefix for error messages
}

// place records where the key at path was set.
func (r *reader) place(path string, line int) {
	switch {
	case r.inFlags:
		r.given[path] = "--" + path
	case path == "":
		r.given[path] = fmt.Sprintf("%s:%d", r.file, line)
	default:
		r.given[path] = fmt.Sprintf("%s:%d: %s", r.file, line, path)
	}
}

// isGiven reports whether the file or a flag has set the key at path.
func (r *reader) isGiven(path string) bool { return r.given[path] != "" }

// problem reports that the key at path is invalid, with the place where it was set.
func (r *reader) problem(path, format string, args ...any) {
	r.problems = append(r.problems, cmp.Or(r.given[path], path)+": "+fmt.Sprintf(format, args...))
	r.invalid = append(r.invalid, path)
}

// read sets v, the field of the key at path, from a node of the file.
func (r *reader) read(n *yaml.Node, v reflect.Value, tag reflect.StructTag, path string) {
	zones, isZones := reflect.TypeAssert[*map[string]CacheZone](v.Addr())
	switch {
	case isZones && n.Kind == yaml.MappingNode:
		r.readZones(n, *zones, path)
	case isSection(v.Type()) && n.Kind == yaml.MappingNode:
		r.readSection(n, v, path)
	case v.Kind() == reflect.Slice && n.Kind == yaml.SequenceNode:
		r.readList(n, v, tag, path)
	default:
		if err := parseScalar(n, v, tag.Get("allowed")); err != nil {
			r.problem(path, "is %s, allowed: %s", describe(n), allowed(v.Type(), tag))
		}
	}
}

// readList replaces the slice v with the entries of a sequence.
func (r *reader) readList(n *yaml.Node, v reflect.Value, tag reflect.StructTag, path string) {
	v.SetZero()
	for i, entry := range n.Content {
		at := fmt.Sprintf("%s[%d]", path, i)
		r.place(at, entry.Line)
		v.Set(reflect.Append(v, reflect.Zero(v.Type().Elem())))
		setDefaults(v.Index(i))
		r.read(entry, v.Index(i), tag, at)
	}
}

// readSection sets the fields of the struct v from a mapping, whose content alternates keys and
// values.
func (r *reader) readSection(n *yaml.Node, v reflect.Value, path string) {
	names := keyNames(v.Type())
	seen := map[string]bool{}
	for i := 0; i < len(n.Content); i += 2 {
		name := n.Content[i].Value
		at := strings.TrimPrefix(path+"."+name, ".")
		r.place(at, n.Content[i].Line)
		field := slices.Index(names, name)
		switch {
		case field < 0:
			r.problem(at, "unknown key, allowed: %s", strings.Join(names, ", "))
		case seen[name]:
			r.problem(at, "duplicate key")
		default:
			r.read(n.Content[i+1], v.Field(field), v.Type().Field(field).Tag, at)
		}
		seen[name] = true
	}
}

// readZones merges the given limits into zones.
func (r *reader) readZones(n *yaml.Node, zones map[string]CacheZone, path string) {
	seen := map[string]bool{}
	for i := 0; i < len(n.Content); i += 2 {
		name, err := parseDomain(n.Content[i].Value)
		at := zonePath(name)
		r.place(at, n.Content[i].Line)
		switch {
		case err != nil:
			r.problem(path, "has the zone %q, allowed: domain names", n.Content[i].Value)
		case seen[name]:
			r.problem(at, "duplicate key")
		default:
			zone := zones[name]
			r.read(n.Content[i+1], reflect.ValueOf(&zone).Elem(), "", at)
			zones[name] = zone
		}
		seen[name] = true
	}
}

func zonePath(name string) string { return "cache.zones[" + name + "]" }

// parseScalar sets v from a node that must be a scalar. The caller replaces its error with the
// list of allowed values.
func parseScalar(n *yaml.Node, v reflect.Value, allowed string) error {
	if n.Kind != yaml.ScalarNode || isNull(n) {
		return errInvalid
	}
	return parseText(n.Value, v, allowed)
}

// parseText sets v from text, and enforces the tag allowed as described at [Config].
func parseText(text string, v reflect.Value, allowed string) (err error) {
	switch p := v.Addr().Interface().(type) {
	case *string:
		*p = text
		if allowed == "domain name" {
			*p, err = parseDomain(text)
		}
		return err
	case *bool:
		*p, err = strconv.ParseBool(text)
	case *int:
		*p, err = strconv.Atoi(text)
	case *uint16:
		var n uint64
		n, err = strconv.ParseUint(text, 10, 16)
		*p = uint16(n)
	case *time.Duration:
		*p, err = time.ParseDuration(text)
	case **time.Duration:
		*p = new(time.Duration)
		return parseText(text, v.Elem(), allowed)
	case *netip.AddrPort:
		*p, err = parseAddrPort(text)
	case *netip.Prefix:
		*p, err = parsePrefix(text)
	case encoding.TextUnmarshaler:
		err = p.UnmarshalText([]byte(text))
	default:
		if v.Kind() != reflect.String || !slices.Contains(strings.Split(allowed, ", "), text) {
			return errInvalid
		}
		v.SetString(text)
	}
	if err != nil {
		return err
	}
	return checkRange(v, allowed)
}

// checkRange returns an error if allowed is a range, such as "1s to 10m", that excludes v.
func checkRange(v reflect.Value, allowed string) error {
	low, high, isRange := strings.Cut(allowed, " to ")
	if !isRange {
		return nil
	}
	if n := number(v); n < bound(v.Type(), low) || n > bound(v.Type(), high) {
		return errInvalid
	}
	return nil
}

func number(v reflect.Value) int64 { return v.Convert(reflect.TypeFor[int64]()).Int() }

// bound parses one end of a range as a value of type t.
func bound(t reflect.Type, text string) int64 {
	v := reflect.New(t).Elem()
	_ = parseText(text, v, "") // from a struct tag
	return number(v)
}

// setDefaults applies the default tags.
func setDefaults(v reflect.Value) {
	if !isSection(v.Type()) {
		return
	}
	r := reader{given: map[string]string{}}
	for field, value := range v.Fields() {
		if text, ok := field.Tag.Lookup("default"); ok {
			n, _ := flagNode(field.Type, text)
			r.read(n, value, field.Tag, field.Name)
		}
		setDefaults(value)
	}
}

// isSection reports whether a type is a mapping of keys rather than a scalar.
func isSection(t reflect.Type) bool {
	return t.Kind() == reflect.Struct && !reflect.PointerTo(t).Implements(reflect.TypeFor[encoding.TextUnmarshaler]())
}

// keyNames returns the keys of a section, in the order of its fields.
func keyNames(section reflect.Type) (names []string) {
	for field := range section.Fields() {
		name, _, _ := strings.Cut(field.Tag.Get("yaml"), ",")
		names = append(names, name)
	}
	return names
}

// allowed describes the valid values of a key.
func allowed(t reflect.Type, tag reflect.StructTag) string {
	switch {
	case isSection(t):
		return "a mapping with " + strings.Join(keyNames(t), ", ")
	case t.Kind() == reflect.Map:
		return "a mapping, for each zone " + allowed(t.Elem(), tag)
	case t.Kind() == reflect.Slice:
		return "a list, each " + allowed(t.Elem(), tag)
	case t.Kind() == reflect.Bool:
		return "true, false"
	}
	return tag.Get("allowed")
}

// describe describes a node for an error message.
func describe(n *yaml.Node) string {
	switch {
	case n.Kind == yaml.MappingNode:
		return "a mapping"
	case n.Kind == yaml.SequenceNode:
		return "a list"
	case n.Kind == yaml.AliasNode:
		return "an alias"
	case isNull(n):
		return "empty"
	}
	return strconv.Quote(n.Value)
}

func isNull(n *yaml.Node) bool { return n.ShortTag() == "!!null" }

// fixLineNumber fixes the line number of a YAML error. The library's parser, unlike its
// scanner, counts lines from 0 and omits line 0.
func fixLineNumber(err error) error {
	text := strings.Replace(err.Error(), "yaml: did not", "yaml: line 0: did not", 1)
	m := regexp.MustCompile(`^yaml: line (\d+): (did not find .*)`).FindStringSubmatch(text)
	if m == nil {
		return err
	}
	line, _ := strconv.Atoi(m[1])
	return fmt.Errorf("yaml: line %d: %s", line+1, m[2])
}

// parseYAML returns the root of the one document in data. It is null if there is none.
func parseYAML(data []byte) (*yaml.Node, error) {
	var first, second yaml.Node
	documents := yaml.NewDecoder(bytes.NewReader(data))
	switch err := documents.Decode(&first); {
	case errors.Is(err, io.EOF):
		return &yaml.Node{Kind: yaml.ScalarNode, Tag: "!!null"}, nil
	case err != nil:
		return nil, fixLineNumber(err)
	}

	switch err := documents.Decode(&second); {
	case errors.Is(err, io.EOF):
		return first.Content[0], nil
	case err != nil:
		return nil, err
	default:
		return nil, fmt.Errorf("yaml: line %d: a second document, allowed: one", second.Line)
	}
}
