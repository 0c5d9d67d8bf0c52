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
	decode := func(field uint64, value io.Reader) error {
		data, err := io.ReadAll(value)
		switch {
		case err != nil:
		case field == fieldMetadata:
			err = list.ListMeta.Unmarshal(data)
		case field == fieldItems:
			item := w.kind.DeepCopyObject().(object)
			if err = item.Unmarshal(data); err == nil {
				list.Items = append(list.Items, w.record(item))
			}
		}
		return err
	}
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

// readFields calls visit for each field of a protobuf message whose fields are all length-delimited.
func readFields(r *bufio.Reader, visit func(field uint64, value io.Reader) error) error {
	const lengthDelimited = 2
	for {
		tag, err := binary.ReadUvarint(r)
		switch {
		case errors.Is(err, io.EOF):
			return nil
		case err != nil:
			return err
		case tag&7 != lengthDelimited:
			return fmt.Errorf("protobuf field %d has unexpected wire type %d", tag>>3, tag&7)
		}
		length, err := binary.ReadUvarint(r)
		if err != nil {
			return err
		}
		value := &io.LimitedReader{R: r, N: int64(length)} // Discard rejects a negative count
		if err := visit(tag>>3, value); err != nil {
			return err
		}
		if _, err := r.Discard(int(value.N)); err != nil { // also detects a truncated field
			return err
		}
	}
}
