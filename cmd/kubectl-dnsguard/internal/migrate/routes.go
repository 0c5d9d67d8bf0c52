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
			switch args := plugin.Args(); plugin.Name() {
			case "kubernetes":
				words = append(words, args...)
			case "forward":
				except, _ := plugin.Find("except")
				words = slices.Concat(words, args[:min(1, len(args))], except.Args())
			case "cache":
				_, zones := cacheArgs(plugin)
				words = append(words, zones...)
				for _, o := range plugin.Body {
					if o.Name() == "disable" && len(o.Args()) > 1 {
						words = append(words, o.Args()[1:]...)
					}
				}
			}
		}
	}
	return sortedSet(corefile.Zones(words...))
}

// route follows CoreDNS: the longest matching block wins, and in it the first forward.
func (s server) route(zone string) (r route) {
	at := zone
	for s[at].Words == nil && at != "." {
		at = parent(at)
	}
	r.block = s[at]
	for _, plugin := range r.block.Body {
		switch name, args := plugin.Name(), plugin.Args(); {
		case name == "forward":
			if r.servers == nil && forwards(plugin, zone) {
				r.forward = plugin
				for _, to := range args[1:] {
					r.servers = append(r.servers, normalizeServer(to))
				}
			}
		case name == "kubernetes" && !appliesTo(args, zone), corefile.Transparent(name):
		default:
			r.plugins = append(r.plugins, plugin)
		}
	}
	return r
}

// forwards reports whether "forward FROM TO... { except ZONES... }" covers a zone.
func forwards(plugin corefile.Directive, zone string) bool {
	except, ok := plugin.Find("except")
	return len(plugin.Args()) > 1 && appliesTo(plugin.Args()[:1], zone) && !(ok && appliesTo(except.Args(), zone))
}

// pluginsMissingFrom returns the plugins of r that other does not have verbatim.
func (r route) pluginsMissingFrom(other route) []corefile.Directive {
	return slices.DeleteFunc(slices.Clone(r.plugins), func(p corefile.Directive) bool {
		return slices.ContainsFunc(other.plugins, func(o corefile.Directive) bool { return formatDirective(o) == formatDirective(p) })
	})
}

// destination describes the servers. Their order matters only with "policy sequential".
func (r route) destination() string {
	if policy, _ := r.forward.Find("policy"); slices.Contains(policy.Args(), "sequential") {
		return strings.Join(r.servers, ", then ")
	}
	return cmp.Or(strings.Join(sortedSet(r.servers), " or "), "no server")
}

// plainDNS reports whether dnsguard can forward to all of the servers.
func (r route) plainDNS() bool {
	return !slices.ContainsFunc(r.servers, func(s string) bool {
		_, err := netip.ParseAddrPort(s)
		return err != nil && !address(s).IsValid() && s != resolvConf
	})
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
	return len(r.servers) > 0 && !slices.ContainsFunc(r.servers, func(s string) bool {
		return s != service && !slices.Contains(p.kubeDNS, address(s))
	})
}

// compareRoutes reports every difference between how NodeLocal and CoreDNS resolve a zone.
func (p *planner) compareRoutes(zone string) {
	before, after := p.nodeLocal.route(zone), p.coreDNS.route(zone)
	viaKubeDNS, pos := p.isKubeDNS(before), cmp.Or(before.forward.Pos, before.block.Pos, "NodeLocal")
	if !viaKubeDNS && before.destination() != after.destination() {
		if _, exists := p.coreDNS[zone]; exists || zone == "." || !slices.Contains(p.nodeLocal.zones(), zone) {
			if p.coreDNS != nil {
				p.problem("%s: NodeLocal forwards %q to %s, but CoreDNS forwards it to %s. Make them agree.",
					pos, zone, before.destination(), after.destination())
			}
		} else {
			p.problem("%s: only NodeLocal has the zone %s. %sAdd this block to CoreDNS's Corefile, which dnsguard also relies on when it fails open:\n\n%s",
				pos, zone, p.shadowAdvice(zone), before.stubBlock(zone))
			return
		}
	}
	for _, plugin := range before.pluginsMissingFrom(after) {
		p.problem("%s: dnsguard has no %s plugin. Move it to CoreDNS's Corefile, limited to the names that NodeLocal's block %q serves:\n\n%s",
			plugin.Pos, plugin.Name(), before.block.Name(), formatDirective(plugin))
	}
	for _, plugin := range before.plugins {
		for _, arg := range plugin.Args() {
			if data, ok := p.nodeLocalFiles[path.Base(arg)]; ok && data != p.coreDNSFiles[path.Base(arg)] {
				p.problem("%s: the file %s differs from CoreDNS's. Copy it to CoreDNS's ConfigMap.", plugin.Pos, arg)
			}
		}
	}
	if viaKubeDNS {
		return
	}
	if a, b := nameservers(p.daemonSet.pod()), nameservers(&p.dnsPods[0]); slices.Contains(before.servers, resolvConf) && !slices.Equal(a, b) {
		p.problem("%s differs: dnsConfig.nameservers is %v for NodeLocal and %v for CoreDNS. Name the servers in both Corefiles instead.", resolvConf, a, b)
	}
	for _, plugin := range after.pluginsMissingFrom(before) {
		p.problem("%s: CoreDNS's %s plugin will apply to names that NodeLocal forwards past it (%s). If that is intended, point that forward at kube-dns first.",
			plugin.Pos, plugin.Name(), pos)
	}
}

// shadowAdvice explains how to keep a new block for zone from capturing subzones that CoreDNS
// serves today, such as cluster.local under local. It is empty if there are none.
func (p *planner) shadowAdvice(zone string) string {
	block := p.coreDNS.route(zone).block
	shadowed := slices.DeleteFunc(p.nodeLocal.zones(), func(sub string) bool {
		return !appliesTo([]string{zone}, sub) || !p.isKubeDNS(p.nodeLocal.route(sub)) || p.coreDNS.route(sub).block.Pos != block.Pos
	})
	if len(shadowed) == 0 {
		return ""
	}
	return "First add " + strings.Join(shadowed, ":53 ") + ":53 to the zones of CoreDNS's existing block, or the new one will capture those names. "
}

// addUpstream makes dnsguard forward a zone where NodeLocal does, if it can.
func (p *planner) addUpstream(zone string) {
	r := p.nodeLocal.route(zone)
	u := Upstream{Zones: []string{zone}, Servers: []string{service}}
	switch {
	case p.isKubeDNS(r) || r.servers == nil:
	case !r.plainDNS() || len(r.plugins) > 0:
		p.note("%s: %q goes to kube-dns despite --direct, because dnsguard does not support the block's transport or plugins.", r.forward.Pos, zone)
	default:
		u.Servers = r.servers
		if _, ok := r.forward.Find("force_tcp"); ok {
			u.Protocol = "tcp"
		}
	}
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
	if a, err := netip.ParseAddrPort(word); err == nil && a.Port() == 53 {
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
