// Package dnswire handles DNS messages in wire format where parsing them fully would cost too much.
//
// A cache hit needs only the question and EDNS data of the query ([ParseQuery]) and a few patched
// bytes in a packed response ([AppendOPT], [AgeTTL]). None of these allocate. Upstream responses
// are matched here ([IsResponseTo]) and parsed by github.com/miekg/dns.
//
// # Invariants
//
//   - ParseQuery, IsResponseTo and PlainNameLen accept arbitrary bytes, and take time linear in
//     their length. The other functions require well-formed input.
//   - For every query that ParseQuery accepts, miekg/dns decodes the same values. This is fuzzed.
//   - Names are passed between packages in wire format: lowercased, uncompressed, and including the
//     root label (RFC 1035 section 3.1, RFC 4343).
package dnswire
