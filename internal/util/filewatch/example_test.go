package filewatch_test

import (
	"context"
	"fmt"
	"os"

	"github.com/dnsguard/dnsguard/internal/util/filewatch"
)

func ExampleWatch() {
	ctx, cancel := context.WithCancel(context.Background())
	filewatch.Watch(ctx, os.DevNull, func() {
		fmt.Println("read the file")
		cancel()
	})
	// Output: read the file
}
