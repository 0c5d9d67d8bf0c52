package kube

import (
	"bytes"
	"testing"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/meta"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/serializer"
)

// A truncated response must never decode as a shorter list: the missing objects would look deleted.
func TestDecodeListTruncated(t *testing.T) {
	list := &corev1.ServiceList{Items: []corev1.Service{*dnsService(), *dnsService(), *dnsService()}}
	list.ResourceVersion = "7"
	codecs, w := serializer.NewCodecFactory(newScheme()), &watch{kind: new(corev1.Service)}
	for _, mediaType := range []string{runtime.ContentTypeProtobuf, runtime.ContentTypeJSON} {
		info, _ := runtime.SerializerInfoForMediaType(codecs.SupportedMediaTypes(), mediaType)
		data, err := runtime.Encode(codecs.EncoderForVersion(info.Serializer, corev1.SchemeGroupVersion), list)
		must(t, err)
		for n := range len(data) + 1 {
			switch got, err := w.decodeList(bytes.NewReader(data[:n])); {
			case err != nil && n == len(data):
				t.Errorf("%s: %v", mediaType, err)
			case err == nil && meta.LenList(got) != len(list.Items):
				t.Errorf("%s: %d of %d bytes gave %d items", mediaType, n, len(data), meta.LenList(got))
			}
		}
	}
}
