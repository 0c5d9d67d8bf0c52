//go:build linux

package main

import (
	"math/rand/v2"
	"strings"
	"testing"
	"time"
)

func scenarioNamed(t *testing.T, name string) scenario {
	t.Helper()
	selected, err := selectScenarios(name)
	if err != nil {
		t.Fatal(err)
	}
	return selected[0]
}

func TestMeshWorkload(t *testing.T) {
	external := 0
	lookups := refresh(rand.New(rand.NewPCG(1, 0)), 1, 5*time.Second)[0]
	for _, l := range lookups {
		if strings.HasSuffix(l.name, ".example.com") {
			external++
		}
	}
	if len(lookups) != 50 || external != 40 {
		t.Errorf("%d lookups in 5 s, %d of them external; want 50 and 40", len(lookups), external)
	}
}
