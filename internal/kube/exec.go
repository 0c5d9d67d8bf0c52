package kube

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/remotecommand"
	"k8s.io/client-go/util/exec"
)

const (
	// ExecAll runs at most maxExecs commands concurrently, each for at most execTimeout.
	maxExecs    = 32
	execTimeout = 10 * time.Second
	// execProtocol is supported since Kubernetes 1.5.
	execProtocol = "v4.channel.k8s.io"
)

// Output is the standard output of a command in a pod. Err is set if it failed or could
// not be run.
type Output struct {
	Node   string
	Pod    Name
	Stdout []byte
	Err    error
}

// ExecAll runs a command in every pod that matches a label selector, like kubectl exec.
// An empty kubeconfig is located by kubectl's rules.
func ExecAll(ctx context.Context, kubeconfig, selector string, command ...string) ([]Output, error) {
	e, err := newExecutor(kubeconfig)
	if err != nil {
		return nil, err
	}
	var pods corev1.PodList
	if err := e.api.core.Get().Resource("pods").Param("labelSelector", selector).Do(ctx).Into(&pods); err != nil {
		return nil, fmt.Errorf("list pods: %w", err)
	}
	all := make([]Output, len(pods.Items))
	slots := make(chan struct{}, maxExecs)
	var running sync.WaitGroup
	for i := range pods.Items {
		p, out := &pods.Items[i], &all[i]
		out.Node, out.Pod = p.Spec.NodeName, Name{p.Namespace, p.Name}
		if p.Status.Phase != corev1.PodRunning {
			out.Err = fmt.Errorf("the pod is %s", p.Status.Phase)
			continue
		}
		slots <- struct{}{}
		running.Go(func() {
			defer func() { <-slots }()
			ctx, cancel := context.WithTimeout(ctx, execTimeout)
			defer cancel()
			var stdout bytes.Buffer
			out.Err = e.run(ctx, p, command, &stdout, io.Discard)
			if ctx.Err() == nil { // otherwise client-go may still be writing
				out.Stdout = stdout.Bytes()
			}
		})
	}
	running.Wait()
	return all, nil
}

// ExitError holds the non-zero exit code of a command.
type ExitError = exec.CodeExitError

// ExecOnNodeOf runs a command in the pod that matches selector on the node of pod, and streams
// its output. command receives the name under which that node knows pod as a DNS client:
// namespace/name, or its address if it uses the host network. A non-zero exit code is returned
// as an [ExitError].
func ExecOnNodeOf(ctx context.Context, kubeconfig, selector string, pod Name, stdout, stderr io.Writer, command func(client string) []string) error {
	e, err := newExecutor(kubeconfig)
	if err != nil {
		return err
	}
	var target corev1.Pod
	if err := e.api.core.Get().Namespace(pod.Namespace).Resource("pods").Name(pod.Name).Do(ctx).Into(&target); err != nil {
		return fmt.Errorf("get pod %v: %w", pod, err)
	}
	node := target.Spec.NodeName
	if node == "" {
		return fmt.Errorf("pod %v is not scheduled", pod)
	}
	var pods corev1.PodList
	list := e.api.core.Get().Resource("pods").Param("labelSelector", selector).Param("fieldSelector", "status.phase=Running,spec.nodeName="+node)
	if err := list.Do(ctx).Into(&pods); err != nil {
		return fmt.Errorf("list pods: %w", err)
	}
	if len(pods.Items) == 0 {
		return fmt.Errorf("node %s has no running pod with the label %s", node, selector)
	}
	client := pod.String()
	if target.Spec.HostNetwork {
		client = target.Status.PodIP
	}
	return e.run(ctx, &pods.Items[0], command(client), stdout, stderr)
}

type executor struct {
	cfg *rest.Config
	api *API
}

func newExecutor(kubeconfig string) (e executor, err error) {
	if e.cfg, err = operatorConfig(kubeconfig); err == nil {
		e.api, err = newAPI(e.cfg)
	}
	return e, err
}

func (e executor) run(ctx context.Context, p *corev1.Pod, command []string, stdout, stderr io.Writer) error {
	req := e.api.core.Get().Namespace(p.Namespace).Resource("pods").Name(p.Name).SubResource("exec").Param("stdout", "true").Param("stderr", "true")
	for _, arg := range command {
		req.Param("command", arg)
	}
	stream, err := remotecommand.NewWebSocketExecutorForProtocols(e.cfg, "GET", req.URL().String(), execProtocol)
	if err != nil {
		return err
	}
	return stream.StreamWithContext(ctx, remotecommand.StreamOptions{Stdout: stdout, Stderr: stderr})
}
