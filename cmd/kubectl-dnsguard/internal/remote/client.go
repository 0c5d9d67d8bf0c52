package remote

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/url"
	"strings"
	"time"

	"github.com/spf13/pflag"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/runtime/serializer"
	"k8s.io/cli-runtime/pkg/genericclioptions"
	_ "k8s.io/client-go/plugin/pkg/client/auth/oidc" // as in kubectl
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/clientcmd"
)

const (
	// pageSize is kubectl's default --chunk-size.
	pageSize = "500"
	// apiTimeout is the API server's own limit for a request.
	apiTimeout = time.Minute
)

// Flags are kubectl's connection flags.
type Flags struct {
	config    *genericclioptions.ConfigFlags
	userAgent string
}

// AddFlags defines --kubeconfig, --context, --namespace and kubectl's other global flags.
func AddFlags(set *pflag.FlagSet, userAgent string) *Flags {
	config := genericclioptions.NewConfigFlags(true)
	config.CacheDir = nil // discovery is not used
	// A context's namespace often belongs to a tenant, whose pods can carry any label.
	config.Namespace = new(metav1.NamespaceSystem)

	timeout := config.Timeout
	config.Timeout = nil // defined below, so that a bad value is a usage error
	config.AddFlags(set)
	config.Timeout = timeout

	set.Lookup("namespace").Usage = "The namespace that dnsguard is installed in; the context's is never used"
	const timeoutUsage = "How long to wait for the API server or for a node: " +
		"a `duration` such as 2m, or 0 for the command's own limit"
	set.Func("request-timeout", timeoutUsage, func(s string) error {
		if d, err := clientcmd.ParseTimeout(s); err != nil || d < 0 {
			return errors.New("must be a duration such as 30s or 2m")
		}
		*timeout = s
		return nil
	})
	return &Flags{config: config, userAgent: userAgent}
}

// Client is a connection to a cluster. It is safe for concurrent use.
type Client struct {
	config    *rest.Config
	api       *rest.RESTClient
	namespace string    // of the daemons
	stderr    io.Writer // may be nil; see WithStderr
}

// Connect loads the kubeconfig as kubectl does. It does not contact the server.
func (f *Flags) Connect() (*Client, error) {
	cfg, err := f.config.ToRESTConfig()
	if clientcmd.IsEmptyConfig(err) || (err == nil && f.isDefault(cfg)) {
		return nil, errors.New("no kubeconfig with a current context was found: " +
			"set --kubeconfig, $KUBECONFIG or --context")
	}
	if err != nil {
		return nil, fmt.Errorf("read kubeconfig: %w; check --kubeconfig, $KUBECONFIG and --context", err)
	}

	scheme := runtime.NewScheme()
	metav1.AddToGroupVersion(scheme, schema.GroupVersion{Version: "v1"}) // to decode errors
	cfg.GroupVersion = &schema.GroupVersion{Version: "v1"}
	cfg.NegotiatedSerializer = serializer.NewCodecFactory(scheme).WithoutConversion()
	cfg.UserAgent = f.userAgent
	cfg.WarningHandler = rest.NoWarnings{}
	cfg.QPS = -1 // no rate limit is needed, since pages are requested one at a time

	api, err := rest.UnversionedRESTClientFor(cfg)
	if err != nil {
		return nil, fmt.Errorf("use kubeconfig: %w; check that kubectl works with it", err)
	}
	return &Client{config: cfg, api: api, namespace: cmp.Or(*f.config.Namespace, metav1.NamespaceSystem)}, nil
}

// isDefault reports whether cfg is what client-go uses without any configuration:
// http://localhost:8080.
func (f *Flags) isDefault(cfg *rest.Config) bool {
	raw, err := f.config.ToRawKubeConfigLoader().RawConfig()
	if err != nil {
		return false
	}
	selectedByFlag := *f.config.APIServer != "" || *f.config.ClusterName != "" || *f.config.Context != ""
	return cfg.Host == clientcmd.ClusterDefaults.Server && !selectedByFlag && raw.CurrentContext == ""
}

// List fetches all objects at each API path, such as /api/v1/pods. It passes them to add as JSON
// lists of up to 500 objects, and returns the first error.
func (c *Client) List(ctx context.Context, paths []string, add func(list []byte) error) error {
	for _, path := range paths {
		request := func() *rest.Request { return c.api.Get().AbsPath(path) }
		if err := c.pages(ctx, request, add); err != nil {
			return fmt.Errorf("list %s: %w", path, err)
		}
	}
	return nil
}

// pages calls add with each page of a list.
func (c *Client) pages(ctx context.Context, request func() *rest.Request, add func(list []byte) error) error {
	next := ""
	for {
		data, err := c.do(ctx, request().Param("limit", pageSize).Param("continue", next))
		if err != nil {
			return err
		}
		var list struct{ Metadata metav1.ListMeta }
		if err := json.Unmarshal(data, &list); err != nil {
			return fmt.Errorf("%s is not a Kubernetes API server (%w): check --context and --server",
				c.config.Host, err)
		}
		if err := add(data); err != nil {
			return err
		}
		next = list.Metadata.Continue
		if next == "" {
			return nil
		}
	}
}

// do returns the response to a request. Its error says what to do.
func (c *Client) do(ctx context.Context, request *rest.Request) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, cmp.Or(c.config.Timeout, apiTimeout))
	defer cancel()
	result := request.Do(ctx)
	err := result.Error() // unlike Raw's, it has the server's message

	if u, ok := errors.AsType[*url.Error](err); ok {
		cause, _, _ := strings.Cut(u.Err.Error(), "\n") // paragraphs of help follow if a credential plugin is missing
		return nil, fmt.Errorf("cannot reach the API server %s: %s; check --context, and that kubectl works",
			c.config.Host, cause)
	}
	switch {
	case apierrors.IsUnauthorized(err):
		return nil, fmt.Errorf("%w: log in to the cluster again", err)
	case apierrors.IsForbidden(err):
		return nil, fmt.Errorf("%w; ask a cluster administrator for that permission", err)
	case err != nil:
		return nil, err
	}
	return result.Raw()
}
