package corefile

import (
	"slices"
	"strings"
)

// ServiceOnly returns the names for which no other resolver can stand in for CoreDNS. These are the
// names of [Corefile.NotForwarded], and those that an unknown option of forward or cache covers: a
// later CoreDNS may add one that changes answers, as next and serve_stale_policy did.
func (c Corefile) ServiceOnly(files Files) Names {
	w := c.walkNotForwarded(files)
	for _, block := range c {
		if slices.Contains(block.plainZones(), ".") {
			w.unknownOptions(block)
		}
	}
	return w.result()
}

// NotForwarded returns the names that CoreDNS may serve in another way than by passing them to its
// default "forward .". It errs towards including a name, and therefore counts the server blocks of
// all ports. files supplies hosts files.
func (c Corefile) NotForwarded(files Files) Names { return c.walkNotForwarded(files).result() }

func (c Corefile) walkNotForwarded(files Files) *walker {
	w := &walker{files: files, topZones: []string{"."}, scope: "."}
	if _, ok := c.Blocks()["."]; !ok {
		w.names.All = "the Corefile has no server block for the root zone"
		return w
	}
	for _, block := range c {
		for _, zone := range block.plainZones() {
			switch {
			case zone == ".":
				w.rootBlock(block)
			case hasVariable(zone):
				w.addScope(block, "is a server block for an unknown zone")
			default:
				w.addZones(block, zone)
			}
		}
	}
	return w
}

// unknownOptions adds the names that a root block's "forward ." and cache cover, if they have an
// unknown option.
func (w *walker) unknownOptions(block Directive) {
	for _, p := range block.Body {
		var zones []string // none stands for all
		switch {
		case p.Name() == "cache":
			_, zones = CacheArgs(p)
		case !forwardsByDefault(p):
			continue
		}
		for _, option := range p.Body {
			if isKnownOption(p.Name(), option.Name()) {
				continue
			}
			for _, zone := range w.inScope(zones) {
				w.addZone(option, zone, "is an unknown option of "+p.Name()+", and may change any answer")
			}
		}
	}
}

// isKnownOption reports whether CoreDNS 1.15 has an option of forward or cache. Before adding one,
// decide whether defaultForward or cache has to keep its names from direct forwarding.
func isKnownOption(plugin, option string) bool {
	switch option {
	case "doh_method", "except", "expire", "failfast_all_unhealthy_upstreams", "failover", "force_tcp",
		"health_check", "max_age", "max_concurrent", "max_connect_attempts", "max_fails", "max_idle_conns", "next",
		"next_on_nodata", "policy", "prefer_udp", "read_timeout", "resolver", "source_address", "tls", "tls_servername":
		return plugin == "forward"
	case "denial", "disable", "keepttl", "prefetch", "serve_stale", "serve_stale_policy", "servfail", "success":
		return plugin == "cache"
	}
	return false
}

// rootBlock adds the names that a server block for the root zone may keep from its "forward .".
func (w *walker) rootBlock(block Directive) {
	for _, p := range block.Body {
		switch args := p.Args(); p.Name() {
		case "auto", "etcd", "kubernetes", "secondary":
			w.addZones(p, args...)
		case "cache":
			w.cache(p)
		case "chaos":
			w.addZones(p, "bind", "server")
		case "file": // the first argument is the file
			w.addZones(p, args[min(1, len(args)):]...)
		case "forward", "grpc":
			if forwardsByDefault(p) {
				w.defaultForward(p)
			} else {
				w.addZones(p, args[:min(1, len(args))]...)
			}
		case "loadbalance":
			if OrdersAddresses(p) {
				w.addScope(p, "may put the addresses of any name in a chosen order")
			}
		default:
			if !OnlyForObsoleteTypes(p) {
				w.plugin(p)
			}
		}
	}
	if !slices.ContainsFunc(block.Body, forwardsByDefault) {
		w.addScope(block, `is a server block without "forward ."`)
	}
}

// cache adds the zones of a cache plugin that keeps a name's addresses through a negative answer.
// prefer_positive is the only value of serve_stale_policy.
func (w *walker) cache(p Directive) {
	option, ok := p.Find("serve_stale_policy")
	if !ok {
		return
	}
	_, zones := CacheArgs(p)
	for _, zone := range w.inScope(zones) {
		w.addZone(option, zone, "prefer_positive may replace a negative answer for any name")
	}
}

// forwardsByDefault reports whether p is "forward . ...".
func forwardsByDefault(p Directive) bool {
	return p.Name() == "forward" && len(p.Args()) > 0 && slices.Equal(zoneArgs(p.Args()[:1]), []string{"."})
}

// defaultForward adds the names that the options of "forward ." may send elsewhere.
func (w *walker) defaultForward(p Directive) {
	for _, option := range p.Body {
		switch option.Name() {
		case "except":
			w.addZones(option, option.Args()...)
		case "next", "next_on_nodata":
			w.addScope(option, "may take the answer for any name from another server")
		case "failover":
			if slices.ContainsFunc(option.Args(), isAnswerRcode) {
				w.addScope(option, "may take the answer for any name from another server")
			}
		}
	}
}

func isAnswerRcode(rcode string) bool {
	return strings.EqualFold(rcode, "NXDOMAIN") || strings.EqualFold(rcode, "NOERROR")
}

// DefaultForward returns the targets of "forward ." as they are written, and whether it has
// "policy sequential".
func (c Corefile) DefaultForward() (targets []string, sequential bool) {
	body := c.onKubernetesPort().Blocks()["."].Body
	i := slices.IndexFunc(body, forwardsByDefault)
	if i < 0 {
		return nil, false
	}
	policy, _ := body[i].Find("policy")
	return body[i].Args()[1:], slices.Contains(policy.Args(), "sequential")
}
