package kube

import (
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/tools/cache"
)

// store lets a reflector write to a watch.
type store struct{ watch *watch }

var _ cache.TransformingStore = store{}

// Add implements [cache.ReflectorStore].
func (s store) Add(o any) error { return s.Update(o) }

// Update implements [cache.ReflectorStore].
func (s store) Update(o any) error {
	s.watch.update(s.watch.record(o))
	return nil
}

// Delete implements [cache.ReflectorStore].
func (s store) Delete(o any) error {
	s.watch.update(&record{name: nameOf(o)})
	return nil
}

// Replace implements [cache.ReflectorStore].
func (s store) Replace(objects []any, _ string) error {
	s.watch.replace(objects)
	return nil
}

// Resync implements [cache.ReflectorStore].
func (store) Resync() error { return nil }

// Transformer makes the reflector buffer records instead of whole objects during a streaming list.
func (s store) Transformer() cache.TransformFunc {
	return func(o any) (any, error) { return s.watch.record(o), nil }
}

// record is the immutable summary of an object. Its methods let a reflector treat it as the object.
type record struct {
	name  Name
	value any // nil for a deleted object
}

// GetObjectMeta implements [metav1.ObjectMetaAccessor].
func (r *record) GetObjectMeta() metav1.Object {
	return &metav1.ObjectMeta{Namespace: r.name.Namespace, Name: r.name.Name}
}

// GetObjectKind implements [runtime.Object].
func (*record) GetObjectKind() schema.ObjectKind { return schema.EmptyObjectKind }

// DeepCopyObject implements [runtime.Object].
func (r *record) DeepCopyObject() runtime.Object { return r }
