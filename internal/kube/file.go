package kube

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"reflect"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/serializer"
	utilyaml "k8s.io/apimachinery/pkg/util/yaml"

	"github.com/dnsguard/dnsguard/internal/util/filewatch"
)

// File is a [Source] that reads Services, EndpointSlices, Pods and Namespaces from a
// YAML file.
//
// A file with any error is rejected, and the previous objects stay in effect. Replace
// the file with rename(2): a partly written one may be valid but lack endpoints, whose
// conntrack entries would then be purged.
type File struct{ path string }

// NewFile returns a source for path. The file need not exist yet.
func NewFile(path string) *File { return &File{path} }

// start implements [Source].
func (f *File) start(ctx context.Context, watches []*watch) {
	go filewatch.Watch(ctx, f.path, func() { f.read(watches) })
}

// read updates the watches. An error is reported only on the first, to avoid duplicate
// warnings.
func (f *File) read(watches []*watch) {
	data, err := os.ReadFile(f.path)
	var objects []runtime.Object
	if err == nil {
		objects, err = decode(data)
	}
	if err != nil {
		watches[0].report(fmt.Errorf("rejected %s, keeping its previous contents: %w", f.path, err))
		return
	}
	for _, w := range watches {
		var selected []any
		for _, o := range objects {
			if w.selects(o) {
				selected = append(selected, o)
			}
		}
		w.replace(selected)
	}
}

// selects applies the watch's selectors as the API server would.
func (w *watch) selects(o runtime.Object) bool {
	name := nameOf(o)
	has := fields.Set{"metadata.name": name.Name}
	if p, ok := o.(*corev1.Pod); ok {
		has["spec.nodeName"] = p.Spec.NodeName
	}
	return reflect.TypeOf(o) == reflect.TypeOf(w.kind) && (w.namespace == "" || w.namespace == name.Namespace) &&
		w.fields.AsSelector().Matches(has) && w.labels.AsSelector().Matches(labels.Set(o.(metav1.Object).GetLabels()))
}

// decode reads YAML documents, as strictly as kubectl does with --validate=strict.
func decode(data []byte) (objects []runtime.Object, err error) {
	decoder := serializer.NewCodecFactory(newScheme(), serializer.EnableStrict).UniversalDeserializer()
	documents := utilyaml.NewYAMLReader(bufio.NewReader(bytes.NewReader(data)))
	for n := 1; ; n++ {
		document, err := documents.Read()
		if errors.Is(err, io.EOF) {
			break
		}
		if json, _ := utilyaml.ToJSON(document); string(json) == "null" && err == nil {
			continue // only comments
		}
		var o runtime.Object
		if err == nil {
			o, _, err = decoder.Decode(document, nil, nil)
		}
		if _, ok := o.(metav1.Object); !ok && err == nil {
			err = fmt.Errorf("%T is not a named object", o)
		}
		if s, ok := o.(*discoveryv1.EndpointSlice); ok && err == nil {
			err = checkAddresses(s)
		}
		if err != nil {
			return nil, fmt.Errorf("document %d: %w", n, err)
		}
		objects = append(objects, o)
	}
	if len(objects) == 0 {
		return nil, errors.New("the file contains no objects")
	}
	return objects, nil
}

// checkAddresses rejects invalid addresses. Skipping one would look like a removed
// endpoint.
func checkAddresses(s *discoveryv1.EndpointSlice) error {
	for _, e := range s.Endpoints {
		for _, a := range e.Addresses {
			if _, ok := parseAddr(a); !ok {
				return fmt.Errorf("EndpointSlice %s: %q is not an IP address", s.Name, a)
			}
		}
	}
	return nil
}
