package kube

import (
	"errors"
	"fmt"

	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/clientcmd"
)

// operatorConfig loads the client configuration as kubectl does: from the given file,
// $KUBECONFIG, ~/.kube/config, or the pod's service account.
func operatorConfig(kubeconfig string) (*rest.Config, error) {
	rules := clientcmd.NewDefaultClientConfigLoadingRules()
	rules.ExplicitPath = kubeconfig
	cfg, err := clientcmd.NewNonInteractiveDeferredLoadingClientConfig(rules, nil).ClientConfig()
	switch {
	case clientcmd.IsEmptyConfig(err): // client-go's message recommends an obsolete variable
		return nil, errors.New("no kubeconfig found: set --kubeconfig or $KUBECONFIG")
	case err != nil:
		return nil, fmt.Errorf("read kubeconfig: %w", err)
	}
	return cfg, nil
}
