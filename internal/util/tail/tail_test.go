package tail

import (
	"slices"
	"testing"
)

func TestAppend(t *testing.T) {
	var last []int
	var copies [][]int
	for i := range 5 {
		last = Append(last, i, 3)
		copies = append(copies, last)
	}
	if want := [][]int{{0}, {0, 1}, {0, 1, 2}, {1, 2, 3}, {2, 3, 4}}; !slices.EqualFunc(copies, want, slices.Equal) {
		t.Errorf("got %v, want %v", copies, want)
	}
}
