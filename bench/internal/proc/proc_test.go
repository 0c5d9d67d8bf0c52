package proc

import (
	"os"
	"testing"
	"time"
)

func TestParseStatus(t *testing.T) {
	for _, tt := range []struct {
		name, status string
		want         int64
		fails        bool
	}{
		{name: "plain", status: "Name:\tx\nVmHWM:\t  9000 kB\nVmRSS:\t    6416 kB\n", want: 6416 << 10},
		{name: "kernel thread", status: "Name:\tkthreadd\n", fails: true},
		{name: "no number", status: "VmRSS:\t kB\n", fails: true},
	} {
		t.Run(tt.name, func(t *testing.T) {
			got, err := parseStatus(tt.status)
			if got != tt.want || (err != nil) != tt.fails {
				t.Errorf("got %v, %v; want %v, error %v", got, err, tt.want, tt.fails)
			}
		})
	}
}

func TestThisProcess(t *testing.T) {
	before, err := CPU(os.Getpid())
	if err != nil {
		t.Fatal(err)
	}
	for spent := time.Duration(0); spent < time.Millisecond; {
		after, err := CPU(os.Getpid()) // which costs time itself
		if err != nil {
			t.Fatal(err)
		}
		spent = after - before
	}
	if got, err := RSS(os.Getpid()); err != nil || got < 1<<20 {
		t.Errorf("RSS = %d, %v", got, err)
	}
}
