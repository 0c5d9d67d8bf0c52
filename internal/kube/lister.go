package kube

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"

	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/runtime/serializer"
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

// List fetches all objects at each API path, such as /api/v1/pods, with the user's
// credentials. It passes them to add as JSON lists of up to 500 objects, and returns
// the first error.
func List(ctx context.Context, kubeconfig string, paths []string, add func(list []byte) error) error {
	cfg, err := operatorConfig(kubeconfig)
	if err != nil {
		return err
	}
	cfg.GroupVersion, cfg.NegotiatedSerializer = &schema.GroupVersion{}, serializer.NewCodecFactory(runtime.NewScheme()).WithoutConversion()
	client, err := rest.UnversionedRESTClientFor(cfg)
	if err != nil {
		return fmt.Errorf("create API client: %w", err)
	}
	for _, path := range paths {
		for next, more := "", true; more; more = next != "" {
			data, err := client.Get().AbsPath(path).Param("limit", "500").Param("continue", next).Do(ctx).Raw()
			if err == nil {
				err = add(data)
			}
			var list struct {
				Metadata struct {
					Continue string `json:"continue"`
				} `json:"metadata"`
			}
			if err == nil {
				err = json.Unmarshal(data, &list)
			}
			if err != nil {
				return fmt.Errorf("list %s: %w", path, err)
			}
			next = list.Metadata.Continue
		}
	}
	return nil
}
