// Package corefile reads CoreDNS configuration files. It decides whether their answers can be
// shared between clients, and which of them follow from the cluster's Services alone.
//
//	ReadDir or a ConfigMap --> Files --> Parse --> Corefile --> CheckCacheable, Rotation, ClusterZones,
//	                                                            AlwaysForwarded, AAAARules,
//	                                                            Dependencies, NotForwarded,
//	                                                            ServiceOnly, Uncached
//
// A shared cache is correct only if CoreDNS gives every client the same answer.
// [Corefile.CheckCacheable] uses an allowlist for this, so an unknown plugin or an unreadable
// import disables caching instead of leaking an answer to another tenant. [ErrUnknownPlugin] tells
// a possible misspelling from a line that is known to depend on the client.
//
// [Corefile.AlwaysForwarded] and [Corefile.ServiceOnly] find the names that only CoreDNS can
// answer. They share walk.go, which follows the plugins of CoreDNS 1.15 and errs towards including
// a name. [Corefile.AAAARules] evaluates the lines that turn AAAA off. They cover whole zones, so
// every name would otherwise be always forwarded.
//
// Tokens come from CoreDNS's own lexer. Its parser is not used, because it resolves
// imports and environment variables in the calling process and discards the nesting of
// options.
package corefile
