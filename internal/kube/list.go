package kube

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"io"

	"k8s.io/apimachinery/pkg/apis/meta/internalversion"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/serializer"
)

// The protobuf encoding of a list ("Kubernetes API Concepts") is a magic number and a
// runtime.Unknown, whose raw field holds the list's metadata and items.
const (
	protobufMagic = "k8s\x00"
	fieldRaw      = 2
	fieldMetadata = 1
	fieldItems    = 2
)

// object is an API object with generated protobuf methods.
type object interface {
	runtime.Object
	Unmarshal(data []byte) error
}

// decodeList decodes a list response, summarizing each item before it reads the next. client-go
// would hold the whole response and all its objects in memory. Pagination does not help, because
// the API server ignores the limit when it lists from its watch cache.
func (w *watch) decodeList(body io.Reader) (runtime.Object, error) {
	r := bufio.NewReader(body)
	if magic, _ := r.Peek(len(protobufMagic)); string(magic) != protobufMagic { // JSON, from a proxy
		data, err := io.ReadAll(r)
		if err != nil {
			return nil, err
		}
		return runtime.Decode(serializer.NewCodecFactory(newScheme()).UniversalDeserializer(), data)
	}
	_, _ = r.Discard(len(protobufMagic)) // already buffered

	list := new(internalversion.List)
	decode := func(field uint64, value io.Reader) error { return w.decodeListField(list, field, value) }
	err := readFields(r, func(field uint64, value io.Reader) error {
		if field != fieldRaw {
			return nil
		}
		return readFields(bufio.NewReader(value), decode)
	})
	if err == nil && list.ResourceVersion == "" {
		err = io.ErrUnexpectedEOF // the response ended before the raw field
	}
	return list, err
}

// decodeListField adds the metadata or one item to list, and skips other fields.
func (w *watch) decodeListField(list *internalversion.List, field uint64, value io.Reader) error {
	data, err := io.ReadAll(value)
	if err != nil {
		return err
	}
	switch field {
	case fieldMetadata:
		return list.ListMeta.Unmarshal(data)
	case fieldItems:
		item := w.kind.DeepCopyObject().(object)
		if err := item.Unmarshal(data); err != nil {
			return err
		}
		list.Items = append(list.Items, w.record(item))
	}
	return nil
}

// readFields calls visit for each field of a protobuf message whose fields are all
// length-delimited.
func readFields(r *bufio.Reader, visit func(field uint64, value io.Reader) error) error {
	const lengthDelimited = 2
	for {
		tag, err := binary.ReadUvarint(r)
		switch {
		case errors.Is(err, io.EOF):
			return nil
		case err != nil:
			return err
		}
		field := tag >> 3
		if wireType := tag & 7; wireType != lengthDelimited {
			return fmt.Errorf("protobuf field %d has unexpected wire type %d", field, wireType)
		}

		length, err := binary.ReadUvarint(r)
		if err != nil {
			return err
		}
		value := &io.LimitedReader{R: r, N: int64(length)} // Discard rejects a negative count
		if err := visit(field, value); err != nil {
			return err
		}
		if _, err := r.Discard(int(value.N)); err != nil { // also detects a truncated field
			return err
		}
	}
}
