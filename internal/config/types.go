package config

import (
	"errors"
	"fmt"
	"net/netip"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
)

const dnsPort = 53

// errInvalid marks an invalid value. The message shown to operators lists the allowed
// values instead.
var errInvalid = errors.New("invalid")

// An AutoBool is a boolean whose default depends on the node.
type AutoBool string

// The values of an AutoBool.
const (
	Auto  AutoBool = "auto"
	True  AutoBool = "true"
	False AutoBool = "false"
)

// UnmarshalText parses "auto" or a boolean.
func (b *AutoBool) UnmarshalText(text []byte) error {
	if AutoBool(text) == Auto {
		*b = Auto
		return nil
	}
	value, err := strconv.ParseBool(string(text))
	if err != nil {
		return errInvalid
	}
	*b = AutoBool(strconv.FormatBool(value))
	return nil
}

// MarshalYAML writes true and false without quotes, as the chart's schema requires.
func (b AutoBool) MarshalYAML() (any, error) {
	if b == Auto {
		return string(b), nil
	}
	return b == True, nil
}

// A ByteSize is a number of bytes, with an optional suffix Ki, Mi or Gi.
type ByteSize int64

// The units of a ByteSize.
const (
	Ki ByteSize = 1 << 10
	Mi ByteSize = 1 << 20
	Gi ByteSize = 1 << 30
)

// MarshalText writes the size in the largest unit that gives a whole number.
func (s ByteSize) MarshalText() ([]byte, error) {
	unit := ""
	for _, next := range []string{"Ki", "Mi", "Gi"} {
		if s == 0 || s%Ki != 0 {
			break
		}
		s /= Ki
		unit = next
	}
	return fmt.Appendf(nil, "%d%s", s, unit), nil
}

// UnmarshalText parses a size such as "32Mi" or "4096".
func (s *ByteSize) UnmarshalText(text []byte) error {
	number := string(text)
	unit := ByteSize(1)
	for suffix, bytes := range map[string]ByteSize{"Ki": Ki, "Mi": Mi, "Gi": Gi} {
		if rest, ok := strings.CutSuffix(number, suffix); ok {
			number = rest
			unit = bytes
			break
		}
	}
	n, err := strconv.ParseInt(number, 10, 64)
	*s = ByteSize(n) * unit
	if *s/unit != ByteSize(n) { // more than 63 bits
		return errInvalid
	}
	return err
}

// A ServiceName names a Kubernetes Service.
type ServiceName struct {
	Namespace string
	Name      string
}

// String returns namespace/name.
func (s ServiceName) String() string { return s.Namespace + "/" + s.Name }

// MarshalText returns namespace/name.
func (s ServiceName) MarshalText() ([]byte, error) { return []byte(s.String()), nil }

// UnmarshalText reads namespace/name.
func (s *ServiceName) UnmarshalText(text []byte) error {
	parts := strings.Split(string(text), "/")
	if len(parts) != 2 || parts[0] == "" || parts[1] == "" {
		return errInvalid
	}
	*s = ServiceName{Namespace: parts[0], Name: parts[1]}
	return nil
}

// A Server is one of an upstream's servers. Exactly one field is set.
type Server struct {
	Service bool           // the ClusterIPs of kubernetes.dnsService
	File    string         // the nameservers of this resolv.conf, which may change
	Addr    netip.AddrPort // this server
}

// serviceWord stands for kubernetes.dnsService.
const serviceWord = "service"

// MarshalText returns "service", the path or the address.
func (s Server) MarshalText() ([]byte, error) {
	switch {
	case s.Service:
		return []byte(serviceWord), nil
	case s.File != "":
		return []byte(s.File), nil
	}
	return s.Addr.MarshalText()
}

// UnmarshalText reads the word service, an absolute path, or IP[:port].
func (s *Server) UnmarshalText(text []byte) (err error) {
	*s = Server{}
	switch word := string(text); {
	case word == serviceWord:
		s.Service = true
	case filepath.IsAbs(word):
		s.File = word
	default:
		s.Addr, err = parseAddrPort(word)
	}
	return err
}

// parseAddrPort parses IP[:port] and unmaps IPv4-mapped addresses.
func parseAddrPort(text string) (netip.AddrPort, error) {
	a, err := netip.ParseAddrPort(text)
	if err != nil {
		var addr netip.Addr
		addr, err = netip.ParseAddr(text)
		a = netip.AddrPortFrom(addr, dnsPort)
	}
	return netip.AddrPortFrom(a.Addr().Unmap(), a.Port()), err
}

// parsePrefix reads a CIDR, or one address.
func parsePrefix(text string) (netip.Prefix, error) {
	if addr, err := netip.ParseAddr(text); err == nil {
		return addr.Unmap().Prefix(addr.Unmap().BitLen())
	}
	prefix, err := netip.ParsePrefix(text)
	prefix = prefix.Masked()
	if addr := prefix.Addr(); addr.Is4In6() {
		return addr.Unmap().Prefix(prefix.Bits() - 96) // ::ffff:10.0.0.0/104 is 10.0.0.0/8
	}
	return prefix, err
}

// maxDomainLen is the length in text of the longest name (RFC 1035 section 2.3.4).
const maxDomainLen = 253

var domainName = regexp.MustCompile(`^([a-z0-9_-]{1,63}\.)*[a-z0-9_-]{1,63}$`)

// parseDomain normalizes a name to lowercase without a trailing dot. The root is ".".
func parseDomain(text string) (string, error) {
	name := strings.ToLower(text)
	if name == "." {
		return name, nil
	}
	name = strings.TrimSuffix(name, ".")
	if len(name) > maxDomainLen || !domainName.MatchString(name) {
		return "", errInvalid
	}
	return name, nil
}
