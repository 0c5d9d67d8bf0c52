package config

import (
	"crypto/sha256"
	"encoding/hex"
	"log/slog"
	"net/netip"
	"reflect"
	"time"

	"go.yaml.in/yaml/v3"
)

// A Config mirrors the YAML configuration file. Struct tags define each key:
//
//	yaml     its name
//	default  its default value, in flag syntax
//	allowed  its valid values. A range ("1s to 10m"), a choice ("api, none") and
//	         "domain name" are enforced. Anything else is validated by the field's type
//
// A field's comment is its description for operators, in docs/reference/configuration.md and in the
// help for its flag. Single quotes mark code. After a change, run
// "go test ./internal/config -update".
//
// reader.complete sets the defaults that depend on other keys.
type Config struct {
	// The addresses to serve, over UDP and TCP. The port defaults to 53. With 'intercept.mode:
	// none' they must be local addresses. With 'observe' and 'cluster-ip' the list may be empty.
	// With 'none' it may be empty if 'guard.enabled' is true. The guard then runs alone.
	Listen []netip.AddrPort `yaml:"listen,flow" default:"169.254.20.10" allowed:"IP[:port]"`

	// The Unix socket that the CLI uses to reach the daemon.
	Control string `yaml:"control" default:"/run/dnsguard/control.sock" allowed:"a path"`

	// The address for '/metrics', '/healthz', '/readyz' and '/statusz'. An empty value disables it.
	HTTP string `yaml:"http" default:":9453" allowed:"[IP]:port, or empty"`

	// The cluster's DNS domain.
	ClusterDomain string `yaml:"clusterDomain" default:"cluster.local" allowed:"domain name"`

	// How AAAA queries are answered. 'pass': forward them. 'nodata': return NODATA for names
	// outside 'clusterDomain'.
	AAAA AAAAPolicy `yaml:"aaaa" default:"pass" allowed:"pass, nodata"`

	// The source of Kubernetes objects.
	Kubernetes Kubernetes `yaml:"kubernetes"`

	// Transparent interception of queries from pods and the host network.
	Intercept Intercept `yaml:"intercept"`

	// Where cache misses are forwarded. The longest matching zone applies. The zone '.' defaults to
	// 'service', or to '/etc/resolv.conf' with 'kubernetes.source: none'. 'clusterDomain',
	// 'in-addr.arpa' and 'ip6.arpa' stay with 'service' unless an entry names them. Servers for '.'
	// get only the names that CoreDNS would forward to them unchanged.
	Upstreams []Upstream `yaml:"upstreams,flow" allowed:"entries of zones and servers"`

	// Timers of a forwarded query. 'stale' must be less than 'total'.
	Timeouts Timeouts `yaml:"timeouts"`

	// Cache size and TTL limits.
	Cache Cache `yaml:"cache"`

	// How pods' search lists are handled.
	Search Search `yaml:"search"`

	// Deletion of UDP conntrack entries that point to removed endpoints.
	Guard Guard `yaml:"guard"`

	// Concurrency limits, in total and per client.
	Limits Limits `yaml:"limits"`

	// Logging. Everything but queries goes to standard error.
	Log Log `yaml:"log"`

	// What '/metrics' exports.
	Metrics Metrics `yaml:"metrics"`
}

// Caches reports whether the daemon serves clients from its cache. It does not in observe mode, or
// if the guard runs alone.
func (c *Config) Caches() bool {
	if c.Intercept.Mode == InterceptNone {
		return len(c.Listen) > 0
	}
	return c.Intercept.Mode != InterceptObserve
}

// Metrics selects optional metrics.
type Metrics struct {
	// Also export each workload's latency and successful responses, and all metrics of the Go
	// runtime. That adds 10 series per workload and about 40 per node.
	Detailed bool `yaml:"detailed" default:"false"`
}

// An AAAAPolicy selects how AAAA queries are answered.
type AAAAPolicy string

// The values of aaaa.
const (
	AAAAPass   AAAAPolicy = "pass"
	AAAANoData AAAAPolicy = "nodata"
)

// Kubernetes configures the source of Services, EndpointSlices, Pods and Namespaces.
type Kubernetes struct {
	// 'api': the API server. 'none': run as a standalone resolver, without the guard. Without a
	// configuration file the default is 'none'.
	Source KubernetesSource `yaml:"source" default:"api" allowed:"api, none"`

	// With 'source: api': the kubeconfig file. Empty: use the pod's service account.
	Kubeconfig string `yaml:"kubeconfig" allowed:"a path"`

	// The node whose Pods are watched. Defaults to the environment variable 'NODE_NAME'.
	NodeName string `yaml:"nodeName" allowed:"a name"`

	// 'false': run without permission to read Pods and Namespaces. Annotations on them are then
	// ignored, and clients are known only by address.
	WatchPods bool `yaml:"watchPods" default:"true"`

	// The cluster's DNS Service, which 'upstreams' refers to as 'service'.
	DNSService ServiceName `yaml:"dnsService" default:"kube-system/kube-dns" allowed:"namespace/name"`
}

// A KubernetesSource selects where cluster objects are read from.
type KubernetesSource string

// The values of kubernetes.source.
const (
	SourceAPI  KubernetesSource = "api"
	SourceNone KubernetesSource = "none"
)

// Intercept configures which queries are intercepted, and how.
type Intercept struct {
	// 'none': bind ordinary sockets to the addresses in 'listen'. 'observe': count and time pods'
	// UDP queries, but answer none; queries to the addresses in 'listen' go to kube-dns.
	// 'link-local': intercept queries to those addresses. 'cluster-ip': also intercept queries to
	// the ClusterIPs of 'kubernetes.dnsService'.
	Mode InterceptMode `yaml:"mode" default:"none" allowed:"none, observe, link-local, cluster-ip"`

	// The first of two consecutive conntrack zones for link-local queries that fail open to
	// kube-dns.
	Zone uint16 `yaml:"zone" default:"5353" allowed:"1 to 65534"`

	// If the daemon writes no heartbeat for this long, the kernel fails open: all queries go to
	// kube-dns. The daemon also fails open when queries wait a twentieth of this time on average.
	HeartbeatTimeout time.Duration `yaml:"heartbeatTimeout" default:"1s" allowed:"500ms to 30s"`

	// Clients that bypass dnsguard. The annotation 'dnsguard.io/intercept: "false"' excludes a pod
	// or a namespace or, on 'kubernetes.dnsService', all clients.
	Exclude []netip.Prefix `yaml:"exclude,flow" allowed:"IP or CIDR"`

	// Cache pods' UDP queries on nodes with an eBPF dataplane, where dnsguard otherwise intercepts
	// nothing. 'auto': only with Calico, and only over IPv4. 'true': also with Cilium and others,
	// and over IPv6, which is experimental. It needs 'mode: cluster-ip' and 'access.check', and has
	// no effect on other nodes.
	EBPFDataplane AutoBool `yaml:"ebpfDataplane" default:"auto" allowed:"auto, true, false"`

	// Access probes. dnsguard answers before NetworkPolicies are enforced, so it first checks that
	// the pod can reach kube-dns.
	Access Access `yaml:"access"`

	// The sockets that serve host-network clients and pods' TCP connections.
	Listener Listener `yaml:"listener"`
}

// Listener configures the link-local listener.
type Listener struct {
	// The UDP and TCP port to which port 53 is redirected. Port 53 itself stays free for NodeLocal
	// DNSCache or a host resolver.
	Port uint16 `yaml:"port" default:"9553" allowed:"1024 to 65535"`

	// An unused range from which pods' connections get their source address at the listener. It
	// never leaves the node.
	SNATRangeIPv4 netip.Prefix `yaml:"snatRangeIPv4" default:"169.254.208.0/20" allowed:"an IPv4 /20"`

	// The same for IPv6.
	SNATRangeIPv6 netip.Prefix `yaml:"snatRangeIPv6" default:"fd53:dd:20:1::/116" allowed:"an IPv6 /116"`
}

// Access configures the access probes.
type Access struct {
	// Serve only pods whose probe kube-dns answered. 'false' serves every pod, including those that
	// a policy denies DNS.
	Check bool `yaml:"check" default:"true"`

	// How long an answered probe is valid, and therefore how long a new policy can take to apply to
	// DNS. The first lease of a pod, and every lease under Cilium, lasts at most 5 s.
	Lease time.Duration `yaml:"lease" default:"30s" allowed:"2s to 2m"`

	// Relax neither policies nor isolation in an outage of kube-dns: pods that could not be probed
	// get no answers, and forwarding for other pods ends after 5 minutes, as do stale answers with
	// pods' addresses.
	Strict bool `yaml:"strict" default:"false"`
}

// An InterceptMode selects the destination addresses that are intercepted.
type InterceptMode string

// The values of intercept.mode.
const (
	InterceptNone      InterceptMode = "none"
	InterceptObserve   InterceptMode = "observe"
	InterceptLinkLocal InterceptMode = "link-local"
	InterceptClusterIP InterceptMode = "cluster-ip"
)

// CoversClusterIP reports whether the mode applies to queries for the DNS Service's own addresses.
func (m InterceptMode) CoversClusterIP() bool {
	return m == InterceptClusterIP || m == InterceptObserve
}

// An Upstream maps zones to servers. In a valid Config each zone, including ".",
// belongs to exactly one Upstream.
type Upstream struct {
	// The zones that are forwarded to these servers. '.' matches every name.
	Zones []string `yaml:"zones,flow" default:"." allowed:"domain name"`

	// The servers, which must give the same answers. 'service': the ClusterIPs of
	// 'kubernetes.dnsService', which cannot be combined with others. A path: the nameservers in
	// that resolv.conf file, which is reloaded when it changes.
	Servers []Server `yaml:"servers,flow" allowed:"service, a path, or IP[:port]"`

	// 'auto': UDP for cluster names and for direct forwarding of '.', and the client's transport
	// for other names. Each transport falls back to the other.
	Protocol Protocol `yaml:"protocol" default:"auto" allowed:"auto, udp, tcp"`
}

// A Protocol selects the transport to an upstream.
type Protocol string

// The values of an upstream's protocol.
const (
	ProtocolAuto Protocol = "auto"
	ProtocolUDP  Protocol = "udp"
	ProtocolTCP  Protocol = "tcp"
)

// Timeouts are the timers of a forwarded query. None may exceed 5 s, the default
// timeout of glibc and musl.
type Timeouts struct {
	// Wait before serving a stale answer, if there is one (RFC 8767).
	Stale time.Duration `yaml:"stale" default:"1200ms" allowed:"10ms to 4500ms"`

	// Wait for the upstream. The client then gets SERVFAIL, unless the query can go to kube-dns.
	Total time.Duration `yaml:"total" default:"5s" allowed:"10ms to 5s"`
}

// Cache configures the size of the cache and how long it keeps answers.
type Cache struct {
	// Memory for cached answers, in bytes or with the unit Ki, Mi or Gi.
	Size ByteSize `yaml:"size" default:"32Mi" allowed:"1Mi to 64Gi"`

	// TTL caps by zone. The longest matching zone applies, and inherits omitted values from its
	// parent. '.' and 'clusterDomain' each default to 30s for both TTLs. With 'kubernetes.source:
	// none' their 'positive', 'negative' and 'stale' default to 1h, 5m, 1h and to 30s, 2s, 5m.
	// Names under headless or recently changed Services are cached for at most 2s.
	Zones map[string]CacheZone `yaml:"zones,flow" allowed:"zones with their caps"`

	// Refresh frequently used answers before they expire.
	Prefetch bool `yaml:"prefetch" default:"true"`
}

// A CacheZone caps the lifetimes of a zone's answers. The allowed ranges follow RFC 8767 and
// RFC 2308.
type CacheZone struct {
	// Maximum TTL of positive answers. With 0s they are not cached, and clients get TTL 0.
	Positive time.Duration `yaml:"positive" allowed:"0s to 168h"`

	// Maximum TTL of NXDOMAIN and NODATA. With 0s they are not cached, and clients get TTL 0.
	Negative time.Duration `yaml:"negative" allowed:"0s to 24h"`

	// How long after expiry an answer is served if the upstream fails. If it is not set, that is
	// 1h, which outages of kube-dns extend to at most 24h. Answers with pods' addresses get at most
	// 5m, or 1h in an outage. 0s disables stale answers.
	Stale *time.Duration `yaml:"stale,omitempty" allowed:"0s to 72h"`
}

// Search configures the handling of pods' search lists.
type Search struct {
	// Let the search steps below an absent name, such as 'com.cluster.local', share CoreDNS's
	// NXDOMAIN for it (RFC 8020). 'false' forwards every step. Use that if CoreDNS serves such
	// names by a configuration that dnsguard cannot read.
	Cuts bool `yaml:"cuts" default:"true"`

	// Search on behalf of clients that do not, such as nginx: an A or AAAA query for a name with
	// fewer dots than 'ndots' that does not exist is tried along the pod's search list and answered
	// with a CNAME. The annotation 'dnsguard.io/expand' on a pod or namespace overrides this. Such
	// names resolve only while dnsguard runs.
	Expand bool `yaml:"expand" default:"false"`

	// The 'ndots' value assumed for pods that do not set it.
	NDots int `yaml:"ndots" default:"5" allowed:"0 to 15"`

	// The search domains that kubelet appends to the cluster's three. Defaults to those in
	// '/etc/resolv.conf'.
	Domains []string `yaml:"domains,flow" allowed:"domain name"`
}

// Guard configures the deletion of stale conntrack entries.
type Guard struct {
	// Enables the guard. Defaults to false with 'kubernetes.source: none'.
	Enabled bool `yaml:"enabled" default:"true"`

	// Count and log stale entries without deleting them. With 'intercept.mode: observe' nothing is
	// ever deleted, and the table is watched only if this is set.
	DryRun bool `yaml:"dryRun" default:"false"`

	// Interval between periodic scans of the conntrack table. Endpoint changes trigger their own.
	// It is also how long the guard keeps listening to conntrack events after a change.
	Resync time.Duration `yaml:"resync" default:"5m" allowed:"1s to 10m"`
}

// Limits bounds the work in progress.
type Limits struct {
	// Upstream queries in flight. An unanswered one uses about 50 KiB.
	InFlight int `yaml:"inFlight" default:"1000" allowed:"1 to 1000000"`

	// One pod's share. A client may exceed it while half of 'inFlight' is free.
	InFlightPerClient int `yaml:"inFlightPerClient" default:"100" allowed:"1 to 1000000"`

	// Open TCP connections of clients at which new ones go to kube-dns. Up to 256 more are served
	// if they arrive anyway, or if kube-dns is down or unsynced. Each may use up to 100 KiB.
	TCPConnections int `yaml:"tcpConnections" default:"250" allowed:"1 to 1000000"`

	// One pod's share of 'tcpConnections'.
	TCPConnectionsPerClient int `yaml:"tcpConnectionsPerClient" default:"100" allowed:"1 to 1000000"`
}

// Log configures logging.
type Log struct {
	// Minimum severity of log records.
	Level slog.Level `yaml:"level" default:"info" allowed:"debug, info, warn, error"`

	// 'auto': 'text' on a terminal, 'json' elsewhere.
	Format LogFormat `yaml:"format" default:"auto" allowed:"auto, json, text"`

	// Which responses are logged, to standard output. 'failures': rcodes other than NOERROR and
	// NXDOMAIN. At most 500 records a second are written.
	Queries QueryLog `yaml:"queries" default:"none" allowed:"none, failures, all"`
}

// A QueryLog selects the responses that are logged.
type QueryLog string

// The values of log.queries.
const (
	QueriesNone     QueryLog = "none"
	QueriesFailures QueryLog = "failures"
	QueriesAll      QueryLog = "all"
)

// A LogFormat selects the encoding of log records.
type LogFormat string

// The values of log.format.
const (
	LogAuto LogFormat = "auto"
	LogJSON LogFormat = "json"
	LogText LogFormat = "text"
)

// String returns the configuration as YAML, including defaults.
func (c *Config) String() string {
	text, err := yaml.Marshal(c)
	if err != nil {
		panic("config: " + err.Error()) // every field can be marshaled
	}
	return string(text)
}

// Differences returns the keys in which two configurations differ.
func (c *Config) Differences(other *Config) (keys []string) {
	others := map[string]any{}
	eachKey(reflect.ValueOf(*other), "", func(path string, _ reflect.StructField, value reflect.Value) {
		others[path] = value.Interface()
	})
	eachKey(reflect.ValueOf(*c), "", func(path string, _ reflect.StructField, value reflect.Value) {
		if !reflect.DeepEqual(value.Interface(), others[path]) {
			keys = append(keys, path)
		}
	})
	return keys
}

// A keyVisitor receives a key with its path, such as cache.size.
type keyVisitor func(path string, key reflect.StructField, value reflect.Value)

// eachKey calls visit for each key in a section and in the sections below it.
func eachKey(section reflect.Value, path string, visit keyVisitor) {
	for i, name := range keyNames(section.Type()) {
		if value := section.Field(i); isSection(value.Type()) {
			eachKey(value, path+name+".", visit)
		} else {
			visit(path+name, section.Type().Field(i), value)
		}
	}
}

// Hash returns a fingerprint of the configuration: 16 hexadecimal digits.
func (c *Config) Hash() string {
	sum := sha256.Sum256([]byte(c.String()))
	return hex.EncodeToString(sum[:8])
}
