// Package tail keeps the last elements of a growing list.
package tail

// Append appends v to s and returns the last n elements; n must be positive. It does not overwrite
// existing elements, so earlier copies of s stay valid.
func Append[T any](s []T, v T, n int) []T {
	excess := max(0, len(s)+1-n)
	return append(s[excess:], v)
}
