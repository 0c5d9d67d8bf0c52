package corefile

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/miekg/dns"
)

// A Corefile is a list of server blocks.
type Corefile []Directive

// A Directive is a server block, a plugin or an option.
type Directive struct {
	Pos   string      // "file:line"
	Words []string    // the name and arguments, or a server block's addresses; never empty
	Body  []Directive // nil without braces
}

// Name returns the first word.
func (d Directive) Name() string { return d.Words[0] }

// Args returns the words after the name.
func (d Directive) Args() []string { return d.Words[min(1, len(d.Words)):] }

// allArgs returns the arguments, followed by the words of the options.
func (d Directive) allArgs() []string {
	words := slices.Clone(d.Args())
	for _, line := range d.Body {
		words = append(words, line.Words...)
	}
	return words
}

// Find returns the first directive with the given name in d's body.
func (d Directive) Find(name string) (Directive, bool) {
	i := slices.IndexFunc(d.Body, func(o Directive) bool { return o.Name() == name })
	if i < 0 {
		return Directive{}, false
	}
	return d.Body[i], true
}

// An Address is one key of a server block, such as dns://corp.example:53.
type Address struct {
	Transport string   // "dns", "tls", ...
	Zones     []string // as returned by [Zones]
	Port      string   // empty if not given
}

// Addresses returns the keys of a server block.
func (d Directive) Addresses() []Address {
	var all []Address
	for _, key := range d.Words {
		a := Address{Transport: "dns"}
		key = strings.TrimSuffix(key, ",")
		if transport, rest, ok := strings.Cut(key, "://"); ok {
			a.Transport = transport
			key = rest
		}
		// A colon before a slash belongs to an IPv6 CIDR.
		if i := strings.LastIndex(key, ":"); i > strings.LastIndex(key, "/") {
			a.Port = key[i+1:]
			key = key[:i]
		}
		a.Zones = Zones(key)
		all = append(all, a)
	}
	return all
}

// plainZones returns the zones that a server block serves over plain DNS.
func (d Directive) plainZones() (zones []string) {
	for _, a := range d.Addresses() {
		if a.Transport == "dns" {
			zones = append(zones, a.Zones...)
		}
	}
	return zones
}

// plainPorts returns the ports on which a server block serves plain DNS.
func (d Directive) plainPorts() (ports []string) {
	for _, a := range d.Addresses() {
		if a.Transport == "dns" {
			ports = append(ports, cmp.Or(a.Port, "53"))
		}
	}
	return ports
}

// Zones normalizes zone arguments to lowercase without a trailing dot; the root is ".".
// As in CoreDNS, a CIDR stands for the reverse zones that cover it.
func Zones(words ...string) (zones []string) {
	for _, word := range words {
		if network, err := netip.ParsePrefix(word); err == nil {
			zones = append(zones, reverseZones(network.Masked())...)
		} else {
			zones = append(zones, cmp.Or(strings.TrimSuffix(strings.ToLower(word), "."), "."))
		}
	}
	return zones
}

// reverseZones returns the reverse zones that cover a network exactly. A label stands for an octet
// in IPv4 and a nibble in IPv6, so the network is halved until its length falls on such a boundary.
func reverseZones(network netip.Prefix) []string {
	addr := network.Addr()
	bits := network.Bits()
	labelBits := 4
	if addr.Is4() {
		labelBits = 8
	}
	if bits%labelBits == 0 {
		name, _ := dns.ReverseAddr(addr.String()) // the address is valid
		labels := dns.SplitDomainName(name)
		hostLabels := min((addr.BitLen()-bits)/labelBits, len(labels))
		return []string{strings.Join(labels[hostLabels:], ".")}
	}

	b := addr.AsSlice()
	b[bits/8] |= 0x80 >> (bits % 8) // the first host bit selects the upper half
	upper, _ := netip.AddrFromSlice(b)
	return append(reverseZones(netip.PrefixFrom(addr, bits+1)), reverseZones(netip.PrefixFrom(upper, bits+1))...)
}

// Blocks returns the server blocks for plain DNS by zone. If a zone is served on several
// ports, the first block wins.
func (c Corefile) Blocks() map[string]Directive {
	blocks := map[string]Directive{}
	for _, block := range slices.Backward(c) {
		for _, zone := range block.plainZones() {
			blocks[zone] = block
		}
	}
	return blocks
}

// Rotation reports for each zone whether CoreDNS shuffles address records uniformly.
// Elsewhere their order may be significant and a cache must keep it.
func (c Corefile) Rotation() map[string]bool {
	zones := map[string]bool{}
	for zone, block := range c.Blocks() {
		plugin, ok := block.Find("loadbalance")
		zones[zone] = ok && !OrdersAddresses(plugin)
	}
	return zones
}

// OrdersAddresses reports whether p is a loadbalance plugin that puts some addresses first.
func OrdersAddresses(p Directive) bool {
	_, prefer := p.Find("prefer")
	return p.Name() == "loadbalance" && (prefer || slices.Contains(p.Args(), "weighted"))
}

// ClusterZones maps zones to the forward zone under which the kubernetes plugin serves this
// cluster's Services there. The value is empty where another server block takes over. For a name,
// the longest matching key applies. Only the port of the first kubernetes plugin counts.
//
// domain stands in for the root and for an environment variable. It is also the only zone that
// counts for a plugin with its own API endpoint, which may serve another cluster.
func (c Corefile) ClusterZones(domain string) map[string]string {
	blocks := c.onKubernetesPort().Blocks()
	zones := map[string]string{}

	// A block's own key may lie within a zone of its plugin, as svc.cluster.local does.
	for key, block := range blocks {
		zones[key] = ""
		for _, zone := range block.kubernetesZones(domain) {
			if contains(zone, key) {
				zones[key] = zone
			}
		}
	}

	// More often the zone lies within the key, such as ".", and counts unless another block has a
	// longer one.
	for key, block := range blocks {
		for _, zone := range block.kubernetesZones(domain) {
			taken := slices.ContainsFunc(slices.Collect(maps.Keys(blocks)), func(other string) bool {
				return other != key && contains(key, other) && contains(other, zone)
			})
			if contains(key, zone) && !taken {
				zones[zone] = zone
			}
		}
	}
	return zones
}

// HasKubernetes reports whether any server block has the kubernetes plugin.
func (c Corefile) HasKubernetes() bool {
	return slices.ContainsFunc(c, func(block Directive) bool {
		_, found := block.Find("kubernetes")
		return found
	})
}

// onKubernetesPort returns the server blocks that share a port with the first kubernetes plugin.
func (c Corefile) onKubernetesPort() Corefile {
	for _, block := range c {
		_, hasKubernetes := block.Find("kubernetes")
		ports := block.plainPorts()
		if hasKubernetes && len(ports) > 0 {
			elsewhere := func(other Directive) bool { return !slices.Contains(other.plainPorts(), ports[0]) }
			return slices.DeleteFunc(slices.Clone(c), elsewhere)
		}
	}
	return c
}

// onOtherPorts returns the server blocks that onKubernetesPort leaves out.
func (c Corefile) onOtherPorts() Corefile {
	served := c.onKubernetesPort()
	return slices.DeleteFunc(slices.Clone(c), func(block Directive) bool {
		return slices.ContainsFunc(served, func(other Directive) bool { return other.Pos == block.Pos })
	})
}

// kubernetesZones returns the zones in which a server block's kubernetes plugin serves Services.
func (d Directive) kubernetesZones(domain string) []string {
	plugin, ok := d.Find("kubernetes")
	if !ok {
		return nil
	}
	zones := Zones(plugin.Args()...)
	if zones == nil {
		zones = zoneArgs(d.Words)
	}
	for i, zone := range zones {
		if zone == "." || strings.Contains(zone, "{$") {
			zones[i] = domain
		}
	}

	multicluster, _ := plugin.Find("multicluster")
	_, endpoint := plugin.Find("endpoint")
	_, kubeconfig := plugin.Find("kubeconfig")
	return slices.DeleteFunc(zones, func(zone string) bool {
		reverse := contains("in-addr.arpa", zone) || contains("ip6.arpa", zone)
		serviceImports := slices.Contains(Zones(multicluster.Args()...), zone)
		otherCluster := (endpoint || kubeconfig) && zone != domain
		return reverse || serviceImports || otherCluster
	})
}

// contains reports whether name is zone or below it. Both are as returned by [Zones].
func contains(zone, name string) bool { return dns.IsSubDomain(dns.Fqdn(zone), dns.Fqdn(name)) }
