// Command grpc-client connects to HOST:PORT with grpc-go's default options, once for each line of
// its input. It prints the state of the channel when the attempt ends, or after a minute, and then
// a line with a dot.
//
// Like every program that uses Google's client libraries it links grpclb, so its resolver asks for
// an SRV record before the addresses, and for a TXT record after them.
package main

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"time"

	"google.golang.org/grpc"
	_ "google.golang.org/grpc/balancer/grpclb"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/credentials/insecure"
)

func main() {
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		fmt.Printf("%s\n.\n", connect(lines.Text()))
	}
}

func connect(target string) string {
	conn, err := grpc.NewClient(target, grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		return err.Error()
	}
	defer conn.Close()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()

	conn.Connect()
	state := conn.GetState()
	for state != connectivity.Ready && state != connectivity.TransientFailure && conn.WaitForStateChange(ctx, state) {
		state = conn.GetState()
	}
	return state.String()
}
