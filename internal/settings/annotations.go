//go:build linux

package settings

import (
	"fmt"
	"slices"
	"strings"

	"github.com/dnsguard/dnsguard/internal/config"
	"github.com/dnsguard/dnsguard/internal/kube"
)

// maxListedAnnotations limits the length of [Settings.AnnotationWarning].
const maxListedAnnotations = 3

// AnnotationWarning describes the annotations that apply to this node and have unrecognized values,
// or returns "".
func (s *Settings) AnnotationWarning() string {
	if s.Config.Intercept.Mode == config.InterceptNone {
		return ""
	}
	var found []string
	check := func(object, key string, value kube.Switch) {
		if value.Unrecognized() {
			found = append(found, fmt.Sprintf("%s has %s=%q", object, key, value))
		}
	}
	if dns := s.Cluster.DNS; dns != nil {
		service := "Service " + s.Config.Kubernetes.DNSService.String()
		check(service, kube.InterceptAnnotation, dns.Intercept)
		check(service, kube.SkipSafetyChecksAnnotation, dns.SkipSafetyChecks)
	}
	for _, c := range s.Cluster.Clients {
		if !c.NamespaceIntercept.Unrecognized() && !c.Intercept.Unrecognized() {
			continue // this runs at every reconciliation, so do not build the names for each pod
		}
		check("namespace "+c.Namespace, kube.InterceptAnnotation, c.NamespaceIntercept)
		check("pod "+c.Pod(), kube.InterceptAnnotation, c.Intercept)
	}
	if len(found) == 0 {
		return ""
	}
	slices.Sort(found) // the Service, then namespaces, then pods
	found = slices.Compact(found)
	if more := len(found) - maxListedAnnotations; more > 0 {
		found = append(found[:maxListedAnnotations], fmt.Sprintf("and %d more", more))
	}
	return fmt.Sprintf(`an annotation has an unrecognized value, which counts as "false": %s; set "true" or "false"`,
		strings.Join(found, ", "))
}

// SkippedChecksWarning describes the failed safety checks that an annotation overrides, or returns
// "".
func (s *Settings) SkippedChecksWarning() string {
	if s.Config.Intercept.Mode == config.InterceptNone || s.Intercept.Off != nil || !s.Cluster.SkipsSafetyChecks() {
		return ""
	}
	failed := failedChecks(s.Cluster, s.Host)
	if failed == "" {
		return ""
	}
	return fmt.Sprintf("%s on the Service %v overrides a failed check: %s; "+
		"remove the annotation if any pod is affected",
		kube.SkipSafetyChecksAnnotation, s.Config.Kubernetes.DNSService, failed)
}
