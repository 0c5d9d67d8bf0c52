package kube

import (
	"net/netip"
	"time"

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

// Service is what is kept of every Service in the cluster: the fields that determine its addresses
// in DNS. It must not be modified.
type Service struct {
	Type         ServiceType
	ClusterIPs   []netip.Addr
	ExternalName string
}

func summarizeService(o runtime.Object) any {
	s := o.(*corev1.Service)
	switch ips := clusterIPs(s); {
	case s.Spec.Type == corev1.ServiceTypeExternalName:
		return Service{Type: ServiceExternalName, ExternalName: s.Spec.ExternalName}
	case len(ips) == 0:
		return Service{Type: ServiceHeadless}
	default:
		return Service{Type: ServiceClusterIP, ClusterIPs: ips}
	}
}

// Service returns the last known state of any Service in the cluster. current is false before the
// first list, while the watch is failing or reconnecting, and if [Config.OnServiceChange] is nil.
func (w *Watcher) Service(name Name) (s Service, current bool) {
	all := w.allServices
	if all == nil {
		return Service{}, false
	}
	all.mu.Lock()
	defer all.mu.Unlock()
	if all.objects == nil {
		return Service{}, false
	}
	current = all.current()
	if s, ok := all.objects[name]; ok {
		return s.(Service), current
	}
	return Service{Type: ServiceAbsent}, current
}

// ServicesAge returns for how long the results of [Watcher.Service] have not been current. It is 0
// while they are, and if the Services are not watched.
func (w *Watcher) ServicesAge() time.Duration {
	if w.allServices == nil {
		return 0
	}
	return w.allServices.stats().Age
}
