package kube

import (
	"fmt"
	"hash/fnv"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/runtime"
)

// ServiceType is how a Service appears in DNS.
type ServiceType uint8

// The results of [Watcher.Service].
const (
	ServiceUnknown ServiceType = iota // the Services have not been listed
	ServiceAbsent
	ServiceClusterIP // also NodePort and LoadBalancer
	ServiceHeadless
	ServiceExternalName
)

// serviceSummary is what is kept of every Service in the cluster.
type serviceSummary struct {
	Type ServiceType
	Hash uint64 // of the fields that its DNS records depend on
}

func summarizeService(o runtime.Object) any {
	s := o.(*corev1.Service)
	ips, h := clusterIPs(s), fnv.New64a()
	fields := fmt.Appendln(nil, ips, s.Spec.ExternalName)
	for _, p := range s.Spec.Ports {
		fields = fmt.Appendln(fields, p.Name, p.Protocol, p.Port)
	}
	_, _ = h.Write(fields) // never fails
	switch {
	case s.Spec.Type == corev1.ServiceTypeExternalName:
		return serviceSummary{ServiceExternalName, h.Sum64()}
	case len(ips) == 0:
		return serviceSummary{ServiceHeadless, h.Sum64()}
	default:
		return serviceSummary{ServiceClusterIP, h.Sum64()}
	}
}

// Service returns the last known type of any Service in the cluster. current is false before the
// first list, while the watch is failing or reconnecting, and if [Config.OnServiceChange] is nil.
func (w *Watcher) Service(name Name) (t ServiceType, current bool) {
	index := w.index
	if index == nil {
		return ServiceUnknown, false
	}
	index.mu.Lock()
	defer index.mu.Unlock()
	if index.objects == nil {
		return ServiceUnknown, false
	}
	current = index.err == nil && !index.interrupted.Load()
	if s, ok := index.objects[name]; ok {
		return s.(serviceSummary).Type, current
	}
	return ServiceAbsent, current
}
