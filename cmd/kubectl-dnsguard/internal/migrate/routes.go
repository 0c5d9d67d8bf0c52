package migrate

import (
	"cmp"
	"maps"
	"net/netip"
	"path"
	"slices"
	"strings"

	"github.com/miekg/dns"

	"github.com/dnsguard/dnsguard/internal/corefile"
)

// service stands for kube-dns in a list of servers, as in dnsguard's configuration.
const service = "service"

// A server is NodeLocal or CoreDNS, as the server blocks of its Corefile by zone.
type server map[string]corefile.Directive

// A route describes how a server resolves the names of one zone.
type route struct {
	block   corefile.Directive
	forward corefile.Directive   // zero if the zone is not forwarded
	servers []string             // of forward, normalized
	plugins []corefile.Directive // other plugins that can change an answer
}

// zones returns every zone at which the server's routing or caching can change.
func (s server) zones() []string {
	words := slices.Collect(maps.Keys(s))
	for _, block := range s {
		for _, plugin := range block.Body {
			words = append(words, zoneArgs(plugin)...)
		}
	}
	return sortedSet(corefile.Zones(words...))
}

// zoneArgs returns the arguments of a plugin and of its options that name zones.
func zoneArgs(plugin corefile.Directive) []string {
	args := plugin.Args()
	switch plugin.Name() {
	case "kubernetes": // kubernetes [ZONES...]
		return args
	case "forward": // forward FROM TO... { except ZONES... }
		from := args[:min(1, len(args))]
		except, _ := plugin.Find("except")
		return slices.Concat(from, except.Args())
	case "cache": // cache [TTL] [ZONES...] { disable success|denial [ZONES...] }
		_, zones := cacheArgs(plugin)
		for _, option := range plugin.Body {
			if option.Name() == "disable" && len(option.Args()) > 1 {
				zones = slices.Concat(zones, option.Args()[1:])
			}
		}
		return zones
	}
	return nil
}

// route follows CoreDNS: the longest matching block wins, and in it the first forward.
func (s server) route(zone string) (r route) {
	at := zone
	for s[at].Words == nil && at != "." {
		at = parent(at)
	}
	r.block = s[at]

	for _, plugin := range r.block.Body {
		name := plugin.Name()
		args := plugin.Args()
		switch {
		case name == "forward":
			if r.servers == nil && forwards(plugin, zone) {
				r.forward = plugin
				for _, to := range args[1:] {
					r.servers = append(r.servers, normalizeServer(to))
				}
			}
		case name == "kubernetes" && !appliesTo(args, zone), corefile.Transparent(name):
			// The plugin does not change this zone's answers.
		default:
			r.plugins = append(r.plugins, plugin)
		}
	}
	return r
}

// forwards reports whether "forward FROM TO... { except ZONES... }" covers a zone.
func forwards(plugin corefile.Directive, zone string) bool {
	args := plugin.Args()
	if len(args) < 2 || !appliesTo(args[:1], zone) {
		return false
	}
	except, ok := plugin.Find("except")
	return !ok || !appliesTo(except.Args(), zone)
}

// pluginsMissingFrom returns the plugins of r that other does not have verbatim.
func (r route) pluginsMissingFrom(other route) []corefile.Directive {
	return slices.DeleteFunc(slices.Clone(r.plugins), func(p corefile.Directive) bool {
		text := formatDirective(p)
		return slices.ContainsFunc(other.plugins, func(o corefile.Directive) bool { return formatDirective(o) == text })
	})
}

// pos returns where NodeLocal's Corefile defines r, as precisely as that is known.
func (r route) pos() string { return cmp.Or(r.forward.Pos, r.block.Pos, "NodeLocal") }

// destination describes the servers. Their order matters only with "policy sequential".
func (r route) destination() string {
	if policy, _ := r.forward.Find("policy"); slices.Contains(policy.Args(), "sequential") {
		return strings.Join(r.servers, ", then ")
	}
	return cmp.Or(strings.Join(sortedSet(r.servers), " or "), "no server")
}

// plainDNS reports whether dnsguard can forward to all of the servers.
func (r route) plainDNS() bool {
	for _, s := range r.servers {
		_, err := netip.ParseAddrPort(s)
		isAddress := err == nil || address(s).IsValid()
		if !isAddress && s != resolvConf {
			return false
		}
	}
	return true
}

// stubBlock returns a server block that makes CoreDNS resolve a zone as r does.
func (r route) stubBlock(zone string) string {
	block := corefile.Directive{Words: []string{zone + ":53"}, Body: []corefile.Directive{{Words: []string{"errors"}}}}
	if cache, ok := r.block.Find("cache"); ok {
		block.Body = append(block.Body, cache)
	}
	block.Body = append(block.Body, r.plugins...)
	if r.servers != nil {
		block.Body = append(block.Body, r.forward)
	}
	return formatDirective(block)
}

// formatDirective returns d in Corefile syntax, without a final newline.
func formatDirective(d corefile.Directive) string {
	words := slices.Clone(d.Words)
	for i, w := range words {
		if w == "" || strings.ContainsAny(w, " \t\n") {
			words[i] = `"` + strings.ReplaceAll(w, `"`, `\"`) + `"`
		}
	}
	head := strings.Join(words, " ")
	if len(d.Body) == 0 {
		return head
	}
	lines := []string{head + " {"}
	for _, o := range d.Body {
		lines = append(lines, strings.Split(formatDirective(o), "\n")...)
	}
	return strings.Join(lines, "\n    ") + "\n}"
}

// isKubeDNS reports whether a route forwards only to kube-dns.
func (p *planner) isKubeDNS(r route) bool {
	for _, s := range r.servers {
		if s != service && !slices.Contains(p.kubeDNS, address(s)) {
			return false
		}
	}
	return len(r.servers) > 0
}

// compareRoutes reports every difference between how NodeLocal and CoreDNS resolve a zone.
func (p *planner) compareRoutes(zone string) {
	before := p.nodeLocal.route(zone)
	after := p.coreDNS.route(zone)
	viaKubeDNS := p.isKubeDNS(before)

	if !viaKubeDNS && before.destination() != after.destination() {
		if p.onlyNodeLocalHas(zone) {
			p.problem("%s: only NodeLocal has the zone %s. "+
				"%sAdd this block to CoreDNS's Corefile, which dnsguard also relies on when it fails open:\n\n%s",
				before.pos(), zone, p.shadowAdvice(zone), before.stubBlock(zone))
			return // the proposed block includes NodeLocal's plugins
		}
		if p.coreDNS != nil {
			p.problem("%s: NodeLocal forwards %q to %s, but CoreDNS forwards it to %s. Make them agree.",
				before.pos(), zone, before.destination(), after.destination())
		}
	}

	p.checkLostPlugins(before, after)
	if !viaKubeDNS {
		p.checkResolvConf(before)
		p.checkGainedPlugins(before, after)
	}
}

// onlyNodeLocalHas reports whether NodeLocal names a zone below the root for which CoreDNS has no block.
func (p *planner) onlyNodeLocalHas(zone string) bool {
	_, inCoreDNS := p.coreDNS[zone]
	return !inCoreDNS && zone != "." && slices.Contains(p.nodeLocal.zones(), zone)
}

// checkLostPlugins reports NodeLocal's plugins that CoreDNS lacks, or runs with other files.
func (p *planner) checkLostPlugins(before, after route) {
	for _, plugin := range before.pluginsMissingFrom(after) {
		p.problem("%s: dnsguard has no %s plugin. "+
			"Move it to CoreDNS's Corefile, limited to the names that NodeLocal's block %q serves:\n\n%s",
			plugin.Pos, plugin.Name(), before.block.Name(), formatDirective(plugin))
	}
	for _, plugin := range before.plugins {
		for _, arg := range plugin.Args() {
			file := path.Base(arg)
			if data, ok := p.nodeLocalFiles[file]; ok && data != p.coreDNSFiles[file] {
				p.problem("%s: the file %s differs from CoreDNS's. Copy it to CoreDNS's ConfigMap.", plugin.Pos, arg)
			}
		}
	}
}

// checkResolvConf reports if NodeLocal's route forwards to a resolv.conf that differs from CoreDNS's.
func (p *planner) checkResolvConf(r route) {
	nodeLocal := nameservers(p.daemonSet.pod())
	coreDNS := nameservers(&p.dnsPods[0])
	if slices.Contains(r.servers, resolvConf) && !slices.Equal(nodeLocal, coreDNS) {
		p.problem("%s differs: dnsConfig.nameservers is %v for NodeLocal and %v for CoreDNS. "+
			"Name the servers in both Corefiles instead.", resolvConf, nodeLocal, coreDNS)
	}
}

// checkGainedPlugins reports CoreDNS's plugins that will apply to names that do not reach CoreDNS today.
func (p *planner) checkGainedPlugins(before, after route) {
	for _, plugin := range after.pluginsMissingFrom(before) {
		p.problem("%s: CoreDNS's %s plugin will apply to names that NodeLocal forwards past it (%s). "+
			"If that is intended, point that forward at kube-dns first.",
			plugin.Pos, plugin.Name(), before.pos())
	}
}

// shadowAdvice explains how to keep a new block for zone from capturing subzones that CoreDNS
// serves today, such as cluster.local under local. It is empty if there are none.
func (p *planner) shadowAdvice(zone string) string {
	block := p.coreDNS.route(zone).block
	var shadowed []string
	for _, sub := range p.nodeLocal.zones() {
		if !appliesTo([]string{zone}, sub) {
			continue
		}
		sameBlock := p.coreDNS.route(sub).block.Pos == block.Pos
		if sameBlock && p.isKubeDNS(p.nodeLocal.route(sub)) {
			shadowed = append(shadowed, sub)
		}
	}
	if len(shadowed) == 0 {
		return ""
	}
	return "First add " + strings.Join(shadowed, ":53 ") + ":53 to the zones of CoreDNS's existing block, " +
		"or the new one will capture those names. "
}

// addUpstream makes dnsguard forward a zone where NodeLocal does, if it can.
func (p *planner) addUpstream(zone string) {
	r := p.nodeLocal.route(zone)
	u := Upstream{Zones: []string{zone}, Servers: []string{service}}
	switch {
	case p.isKubeDNS(r) || r.servers == nil:
		// The zone stays with kube-dns.
	case !r.plainDNS() || len(r.plugins) > 0:
		p.note("%s: %q goes to kube-dns despite --direct, "+
			"because dnsguard does not support the block's transport or plugins.", r.forward.Pos, zone)
	default:
		u.Servers = r.servers
		if _, ok := r.forward.Find("force_tcp"); ok {
			u.Protocol = "tcp"
		}
	}

	// Zones with the same servers share an entry.
	for i, other := range p.Config.Upstreams {
		if slices.Equal(other.Servers, u.Servers) && other.Protocol == u.Protocol {
			p.Config.Upstreams[i].Zones = append(other.Zones, zone)
			return
		}
	}
	p.Config.Upstreams = append(p.Config.Upstreams, u)
}

// normalizeServer removes the default scheme and port.
func normalizeServer(word string) string {
	word = strings.TrimPrefix(word, "dns://")
	if a, err := netip.ParseAddrPort(word); err == nil && a.Port() == dnsPort {
		return a.Addr().String()
	}
	return word
}

// appliesTo reports whether a plugin's zone arguments cover a zone. No arguments cover all.
func appliesTo(args []string, zone string) bool {
	return len(args) == 0 || slices.ContainsFunc(corefile.Zones(args...), func(z string) bool {
		return dns.IsSubDomain(dns.Fqdn(z), dns.Fqdn(zone))
	})
}

func parent(zone string) string {
	_, rest, _ := strings.Cut(zone, ".")
	return cmp.Or(rest, ".")
}

func sortedSet(s []string) []string { return slices.Compact(slices.Sorted(slices.Values(s))) }
