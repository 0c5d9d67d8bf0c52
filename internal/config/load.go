package config

import (
	"cmp"
	"fmt"
	"os"
	"reflect"
	"slices"
	"strings"
	"time"
)

// Load reads the file at path and applies flags, which may be nil, on top of it. With
// an empty path no file is read and kubernetes.source defaults to none. Validation
// errors are returned as [Problems].
func Load(path string, flags *Flags) (*Config, error) {
	if path == "" {
		return Parse("", []byte("kubernetes: {source: none}"), flags)
	}
	data, err := os.ReadFile(path)
	if err != nil {
		return nil, fmt.Errorf("read configuration: %w", err)
	}
	return Parse(path, data, flags)
}

// Parse is [Load] for the content of a file. The error names the file as given.
func Parse(file string, data []byte, flags *Flags) (*Config, error) {
	root, err := parseYAML(data)
	if err != nil {
		// "FILE: yaml: line 3: ..." becomes "FILE:3: ...", like every other problem.
		return nil, Problems{strings.Replace(file+": "+err.Error(), " yaml: line ", "", 1)}
	}

	c := &Config{Cache: Cache{Zones: map[string]CacheZone{}}}
	v := reflect.ValueOf(c).Elem()
	setDefaults(v)

	r := reader{file: file, given: map[string]string{}}
	if !isNull(root) {
		r.place("", root.Line)
		r.read(root, v, "", "")
	}
	if flags != nil {
		r.inFlags = true
		for _, n := range flags.given {
			r.readSection(n, v, "")
		}
	}

	r.complete(c)
	r.check(c)
	if len(r.problems) > 0 {
		return nil, r.problems
	}
	return c, nil
}

// Default returns the configuration of an empty file.
func Default() *Config {
	c, err := Parse("", nil, nil)
	if err != nil {
		panic("config: " + err.Error()) // an invalid default tag
	}
	return c
}

// complete sets the defaults that depend on other keys.
func (r *reader) complete(c *Config) {
	if !c.hasCluster() && !r.isGiven("guard.enabled") {
		c.Guard.Enabled = false
	}
	c.addDefaultUpstreams()

	zones := map[string]CacheZone{
		".":             r.zoneCaps(c, "."),
		c.ClusterDomain: r.zoneCaps(c, c.ClusterDomain),
	}
	for name := range c.Cache.Zones {
		zones[name] = r.zoneCaps(c, name)
	}
	c.Cache.Zones = zones
}

// addDefaultUpstreams gives the root zone a server if it has none, and keeps the cluster's zones
// with the DNS Service unless an entry names them.
func (c *Config) addDefaultUpstreams() {
	add := func(server Server, zones ...string) {
		c.Upstreams = append(c.Upstreams, Upstream{Zones: zones, Servers: []Server{server}, Protocol: ProtocolAuto})
	}
	switch {
	case c.hasUpstreamFor("."):
	case c.hasCluster():
		add(Server{Service: true}, ".")
	default:
		add(Server{File: "/etc/resolv.conf"}, ".")
	}
	if zones := c.shadowedClusterZones(); len(zones) > 0 && c.hasCluster() {
		add(Server{Service: true}, zones...)
	}
}

// hasUpstreamFor reports whether an entry of upstreams names exactly this zone.
func (c *Config) hasUpstreamFor(zone string) bool {
	return slices.ContainsFunc(c.Upstreams, func(u Upstream) bool { return slices.Contains(u.Zones, zone) })
}

// zoneCaps returns a zone's TTL caps. Omitted values come from the zone's defaults or from
// its parent.
func (r *reader) zoneCaps(c *Config, zone string) CacheZone {
	var caps CacheZone
	switch {
	case c.hasCluster() && (zone == "." || zone == c.ClusterDomain):
		// 30 s matches the cache in kubeadm's Corefile.
		caps = CacheZone{Positive: 30 * time.Second, Negative: 30 * time.Second}
	case zone == ".":
		caps = CacheZone{Positive: time.Hour, Negative: 5 * time.Minute, Stale: new(time.Hour)}
	case zone == c.ClusterDomain: // no Service watch reports new names
		caps = CacheZone{Positive: 30 * time.Second, Negative: 2 * time.Second, Stale: new(5 * time.Minute)}
	default:
		_, parent, _ := strings.Cut(zone, ".")
		caps = r.zoneCaps(c, cmp.Or(parent, "."))
	}

	given := c.Cache.Zones[zone]
	if r.isGiven(zonePath(zone) + ".positive") {
		caps.Positive = given.Positive
	}
	if r.isGiven(zonePath(zone) + ".negative") {
		caps.Negative = given.Negative
	}
	if r.isGiven(zonePath(zone) + ".stale") {
		caps.Stale = given.Stale
	}
	return caps
}

// shadowedClusterZones returns the cluster's zones that upstreams does not name, but that an entry
// for a parent zone would send to another server than the DNS Service.
func (c *Config) shadowedClusterZones() []string {
	var shadowed []string
	for _, zone := range []string{c.ClusterDomain, "in-addr.arpa", "ip6.arpa"} {
		isParent := func(z string) bool { return z == "." || strings.HasSuffix(zone, "."+z) }
		diverts := func(u Upstream) bool {
			onlyService := slices.Equal(u.Servers, []Server{{Service: true}})
			return slices.ContainsFunc(u.Zones, isParent) && !onlyService
		}
		if !c.hasUpstreamFor(zone) && slices.ContainsFunc(c.Upstreams, diverts) {
			shadowed = append(shadowed, zone)
		}
	}
	return shadowed
}
