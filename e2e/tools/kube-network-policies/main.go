// Command kube-network-policies runs the NetworkPolicy engine that kind uses. Unlike
// the upstream command it accepts a kubeconfig. It needs a kernel with nft_queue.
package main

import (
	"context"
	"flag"
	"fmt"
	"os"

	"k8s.io/client-go/informers"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/tools/clientcmd"
	"sigs.k8s.io/kube-network-policies/pkg/networkpolicy"
)

func main() {
	kubeconfig := flag.String("kubeconfig", "", "")
	node := flag.String("hostname-override", "", "")
	flag.Parse()
	if err := run(context.Background(), *kubeconfig, *node); err != nil {
		fmt.Fprintln(os.Stderr, "kube-network-policies:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, kubeconfig, node string) error {
	config, err := clientcmd.BuildConfigFromFlags("", kubeconfig)
	if err != nil {
		return err
	}
	client, err := kubernetes.NewForConfig(config)
	if err != nil {
		return err
	}
	f := informers.NewSharedInformerFactory(client, 0)
	policies := f.Networking().V1().NetworkPolicies()
	namespaces := f.Core().V1().Namespaces()
	pods := f.Core().V1().Pods()
	settings := networkpolicy.Config{NodeName: node, QueueID: 100, NetfilterBug1766Fix: true}
	c, err := networkpolicy.NewController(client, policies, namespaces, pods, nil, nil, nil, nil, settings)
	if err != nil {
		return err
	}
	f.Start(ctx.Done())
	return c.Run(ctx)
}
