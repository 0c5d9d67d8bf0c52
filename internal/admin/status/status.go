package status

import (
	"cmp"
	"fmt"
	"time"

	"github.com/dnsguard/dnsguard/internal/finding"
)

// Status is what dnsguard status and /statusz show for a node.
type Status struct {
	// Findings are sorted worst first. Diagnosis and Severity repeat the first.
	Diagnosis string            `json:"diagnosis"`
	Severity  finding.Severity  `json:"severity"`
	Findings  []finding.Finding `json:"findings"`
	// Conditions are the findings that the daemon's components report. Diagnose includes them.
	Conditions []finding.Finding `json:"-"`

	Node    string    `json:"node"`
	Version string    `json:"version"`
	Uptime  int       `json:"uptimeSeconds"`
	Time    time.Time `json:"time"`
	// State is that of interception, as in dnsguard_intercept_state_info, or "none" in that mode.
	State string `json:"state"`
	// ClusterDomain is the configured one, without a final dot.
	ClusterDomain string `json:"clusterDomain"`
	// EBPFDataplane names the network plugin if it forwards in eBPF, as Cilium does. Conntrack and
	// probes from the node then say little about pods' traffic.
	EBPFDataplane string `json:"ebpfDataplane,omitempty"`
	ConntrackFull bool   `json:"conntrackFull"`
	DryRun        bool   `json:"guardDryRun"`
	// AllDown means that every upstream fails its health check.
	AllDown bool `json:"allUpstreamsDown"`
	// ServiceHolder is the interface on which another DNS cache has the ClusterIP, and so gets its
	// probes.
	ServiceHolder string `json:"dnsServiceHolder,omitempty"`
	// Recovered lists the IDs of the workloads whose failed and slow queries are in the past.
	Recovered []string `json:"-"`
	// SilentPods is the number of pods whose queries should be seen, if none was in the last
	// minute.
	SilentPods int `json:"silentPods,omitempty"`

	Service   *DNSPod    `json:"dnsService,omitempty"`      // the ClusterIP; nil if the endpoints are unknown
	DNSPods   []DNSPod   `json:"dnsPods"`                   // those that were probed
	Unprobed  int        `json:"unprobedDNSPods,omitempty"` // the number of the others
	Misrouted []string   `json:"misroutedTo,omitempty"`     // removed endpoints that still get new flows
	Pinned    []Pinned   `json:"pinnedClients"`
	Workloads []Workload `json:"workloads"`     // sorted by [Rank]
	Failures  []Lookup   `json:"failedLookups"` // latest first
	Forwarded Forwarded  `json:"forwarded"`
	Saved     Saved      `json:"saved"`
	Hour      []Minute   `json:"hour"` // oldest first, at most 60

	Facts []Fact `json:"facts"`
}

// DNSPod is a serving endpoint of the DNS Service, with the result of probing it from the node.
type DNSPod struct {
	Name     string  `json:"name"` // namespace/name, or the address
	Address  string  `json:"address"`
	Probes   int     `json:"probes"`
	Answers  int     `json:"answers"`
	Errors   int     `json:"errors"`          // answers other than NOERROR
	Rcode    string  `json:"rcode,omitempty"` // of the last error
	Latency  float64 `json:"latencySeconds"`  // of the fastest probe
	Answered bool    `json:"answeredBefore"`  // the pod has answered the guard, so no policy blocks the node
	Flows    int     `json:"flows"`           // conntrack entries
	Waiting  int     `json:"waitingFlows"`    // pods' entries that have seen no reply
}

// Pinned is a client with a conntrack entry that points to a removed endpoint.
type Pinned struct {
	Client   string `json:"client"`
	Endpoint string `json:"endpoint"`
}

// Lookup is a query and its response: one line of dnsguard log.
type Lookup struct {
	Time   time.Time `json:"time"`
	Client string    `json:"client"`        // address
	Pod    string    `json:"pod,omitempty"` // namespace/name
	Name   string    `json:"name"`
	Type   string    `json:"type"`
	Rcode  string    `json:"rcode"`
	Source string    `json:"source"`  // as in dnsguard_responses_total
	Took   float64   `json:"seconds"` // 0 for cache hits, and if not measured
	Error  string    `json:"error,omitempty"`
	Missed uint64    `json:"missed,omitempty"` // lookups dropped from the log before this one
}

// ClientName returns the pod's name, or else the address.
func (l Lookup) ClientName() string { return cmp.Or(l.Pod, l.Client) }

// Forwarded counts the upstreams' responses to dnsguard during the last minute.
type Forwarded struct {
	Responses uint64 `json:"responses"`
	Retried   uint64 `json:"retriedAfterTimeout"` // answers to a retransmission of a query that got no response
}

// Saved counts what dnsguard has done for clients since it started.
type Saved struct {
	Hits    uint64 `json:"cacheHits"`
	Stale   uint64 `json:"staleAnswers"`
	Retries uint64 `json:"successfulRetries"`
	Purged  uint64 `json:"purgedFlows"`
}

// Minute is the node's traffic during one minute.
type Minute struct {
	Queries  uint64  `json:"queries"`
	Hits     uint64  `json:"cacheHits"`
	Failures uint64  `json:"failures"`    // errors and unanswered queries
	Wait     float64 `json:"waitSeconds"` // mean latency of forwarded queries
}

// Fact is a line of detail for people. Programs should use /metrics.
type Fact struct {
	Name string `json:"name"`
	Text string `json:"text"`
}

// AddFact appends a formatted fact.
func (s *Status) AddFact(name, format string, args ...any) {
	s.Facts = append(s.Facts, Fact{Name: name, Text: fmt.Sprintf(format, args...)})
}
