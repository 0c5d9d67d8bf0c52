// Package probe checks whether a DNS server responds.
//
// A probe is one query for the SOA record of a zone. CoreDNS answers it for the cluster domain
// from memory, so the result does not depend on the resolvers that it forwards to.
//
// [Prober] sends each probe from a new socket, which behind a ClusterIP makes kube-proxy choose an
// endpoint again. Callers that inject their own packets use [Query]. Timeouts, retries and the
// meaning of an rcode are left to the caller.
//
// [Ping] tests only the network path to a server. It sends no question, and retries by itself.
package probe
