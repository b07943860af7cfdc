// Package kubernetes is the drill's platform on Kubernetes. It runs the helm and kubectl found in PATH.
//
// It works only in a namespace that it has created itself. Every command names that namespace and one context, so
// switching the current context during a drill is harmless. Secrets reach kubectl through a pipe.
package kubernetes

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"penstock/internal/tool/drill"
)

// Config describes the release to install.
type Config struct {
	Chart         fs.FS  // has the chart in the directory "penstock"
	Context       string // empty means kubectl's current context
	Namespace     string // must not exist
	ClusterDomain string
	Image         string        // empty leaves it to Values
	Values        []string      // files with values for the chart
	PullSecret    []byte        // content of a Docker config.json; optional
	Wait          time.Duration // limit for one command
}

// Domain returns the DNS domain of the pods.
func (c Config) Domain() string {
	return drill.Name + "-nodes." + c.Namespace + ".svc." + c.ClusterDomain
}

// ValueFlags returns helm's flags for the values. The drill's own values win, so the user's file for production works.
func (c Config) ValueFlags() []string {
	var flags []string
	for _, file := range c.Values {
		flags = append(flags, "--values", file)
	}
	for _, value := range []string{
		"replicas=3", "maintenance=false", "clusterDomain=" + c.ClusterDomain,
		"secrets.tls=tls", "secrets.tokens=tokens", "secrets.channels=", "secrets.bucket=", "secrets.identity=",
		"storage.data.size=2Gi", "storage.deadLetters.size=1Gi",
		"service.type=ClusterIP", "serviceMonitor.enabled=false", "prometheusRule.enabled=false",
		"serviceAccount.create=false", "serviceAccount.name=",
		"channels.enabled=false", // they have the destinations of production
		"drainDelaySeconds=0",    // the drill's clients do not go through a Service
	} {
		flags = append(flags, "--set", value)
	}

	// The user's settings and variables may refer to Secrets that are missing here, and annotations may claim public DNS names.
	flags = append(flags, "--set-json", `config={"cluster":{"replace_lost":"5s"}}`, "--set-json", "service.annotations={}", "--set-json", "env=[]")
	if c.Image != "" {
		flags = append(flags, "--set-string", "image="+c.Image)
	}
	if c.PullSecret != nil {
		flags = append(flags, "--set-json", `imagePullSecrets=[{"name":"registry"}]`)
	}
	return flags
}

// Release implements drill.Platform.
type Release struct {
	Config
	dir     string // holds a copy of the chart
	created bool   // the namespace is ours
	tunnels tunnels
}

// Open checks the tools and the values. It changes nothing in the cluster. Call Close afterwards.
func Open(ctx context.Context, cfg Config) (_ *Release, err error) {
	r := &Release{Config: cfg, tunnels: tunnels{byPod: map[string]*tunnel{}}}
	if r.Context == "" {
		if r.Context, err = r.run(ctx, nil, "kubectl", "config", "current-context"); err != nil {
			return nil, err
		}
	}

	if r.dir, err = os.MkdirTemp("", "penstock-drill-"); err != nil {
		return nil, err
	}
	if err := os.CopyFS(r.dir, r.Chart); err != nil {
		r.Close()
		return nil, err
	}

	// Render the chart, to find mistakes in the values before anything is installed.
	if err := r.helm(ctx, append([]string{"template", drill.Name, r.chart()}, r.ValueFlags()...)...); err != nil {
		r.Close()
		return nil, err
	}
	return r, nil
}

// Close ends the tunnels and removes the local files. The release stays installed.
func (r *Release) Close() {
	r.tunnels.close(drill.Nodes...)
	_ = os.RemoveAll(r.dir)
}

// Created reports whether Install has created the namespace.
func (r *Release) Created() bool { return r.created }

// Install creates the namespace, the Secrets and the release. It fails if the namespace exists.
func (r *Release) Install(ctx context.Context, s drill.Secrets) error {
	if err := r.kubectl(ctx, nil, "create", "namespace", r.Namespace); err != nil {
		return fmt.Errorf("create a new namespace for the drill: %w", err)
	}
	r.created = true

	secrets := []any{secret("tls", "Opaque", s.TLS), secret("tokens", "Opaque", s.Tokens)}
	if r.PullSecret != nil {
		files := map[string][]byte{".dockerconfigjson": r.PullSecret}
		secrets = append(secrets, secret("registry", "kubernetes.io/dockerconfigjson", files))
	}
	list, err := json.Marshal(map[string]any{"apiVersion": "v1", "kind": "List", "items": secrets})
	if err != nil {
		return err
	}
	if err := r.kubectl(ctx, bytes.NewReader(list), "create", "--filename", "-"); err != nil {
		return err
	}

	return r.helm(ctx, append([]string{"install", drill.Name, r.chart()}, r.ValueFlags()...)...)
}

func secret(name, secretType string, files map[string][]byte) any {
	return map[string]any{
		"apiVersion": "v1",
		"kind":       "Secret",
		"metadata":   map[string]string{"name": name},
		"type":       secretType,
		"data":       files,
	}
}

// Remove deletes the namespace. It fails if Install did not create it.
func (r *Release) Remove(ctx context.Context) error {
	if !r.created {
		return errors.New("the drill did not create namespace " + r.Namespace)
	}
	return r.kubectl(ctx, nil, "delete", "namespace", r.Namespace, "--wait=false")
}

// Test runs helm test.
func (r *Release) Test(ctx context.Context) error {
	return r.helm(ctx, "test", drill.Name, "--timeout", r.Wait.String())
}

// Address returns the local end of a kubectl port-forward, which it starts if necessary.
func (r *Release) Address(ctx context.Context, pod string) (string, error) {
	return r.tunnels.address(ctx, pod, r.scoped("port-forward", "--address", "127.0.0.1", "pod/"+pod, ":7070"))
}

// Abandon ends the port-forward at that address.
func (r *Release) Abandon(pod, address string) { r.tunnels.abandon(pod, address) }

// Ready returns the result of the pod's readiness probe.
func (r *Release) Ready(ctx context.Context, pod string) (bool, error) {
	const condition = `--output=jsonpath={.status.conditions[?(@.type=="Ready")].status}`
	status, err := r.run(ctx, nil, "kubectl", r.scoped("get", "pod", pod, "--ignore-not-found", condition)...)
	return status == "True", err
}

// Restart deletes the pods with almost no time to drain. It does not use --force, which would let a new pod start
// while the old one still runs.
//
// It waits for the pods' uids to disappear. If a rolling upgrade has deleted a pod first, kubectl's own wait would go by
// the name, and wait for the new pod to end.
func (r *Release) Restart(ctx context.Context, pods ...string) error {
	defer r.tunnels.close(pods...)
	ctx, cancel := context.WithTimeout(ctx, r.Wait)
	defer cancel()

	old, err := r.uids(ctx, pods)
	if err != nil {
		return err
	}
	err = r.kubectl(ctx, nil, append([]string{"delete", "pod", "--grace-period=1", "--ignore-not-found", "--wait=false"}, pods...)...)
	if err != nil {
		return err
	}

	for {
		current, err := r.uids(ctx, pods)
		if err != nil {
			return err
		}
		if !slices.ContainsFunc(current, func(uid string) bool { return slices.Contains(old, uid) }) {
			return nil
		}
		time.Sleep(time.Second)
	}
}

// uids returns the uids of those pods that exist.
func (r *Release) uids(ctx context.Context, pods []string) ([]string, error) {
	args := []string{"get", "pod", "--ignore-not-found", "--no-headers", "--output=custom-columns=UID:.metadata.uid"}
	out, err := r.run(ctx, nil, "kubectl", r.scoped(append(args, pods...)...)...)
	return strings.Fields(out), err
}

// Wipe deletes the claims and then the pods. In the other order, the new pods would mount the old claims.
func (r *Release) Wipe(ctx context.Context, pods ...string) error {
	args := []string{"delete", "persistentvolumeclaim", "--wait=false"}
	for _, pod := range pods {
		args = append(args, "data-"+pod, "dead-letters-"+pod)
	}
	if err := r.kubectl(ctx, nil, args...); err != nil {
		return err
	}
	return r.Restart(ctx, pods...)
}

// Maintenance sets the chart's value of that name, and waits until the StatefulSet's controller has seen the change.
func (r *Release) Maintenance(ctx context.Context, on bool) error {
	err := r.helm(ctx, "upgrade", drill.Name, r.chart(), "--reuse-values", "--set", fmt.Sprint("maintenance=", on))
	if err != nil {
		return err
	}

	const set = "statefulset/" + drill.Name
	generation, err := r.run(ctx, nil, "kubectl", r.scoped("get", set, "--output=jsonpath={.metadata.generation}")...)
	if err != nil {
		return err
	}
	return r.kubectl(ctx, nil, "wait", set, "--for=jsonpath={.status.observedGeneration}="+generation,
		"--timeout", r.Wait.String())
}

// Exec runs penstock in the pod.
func (r *Release) Exec(ctx context.Context, pod string, stdin io.Reader, args ...string) error {
	command := []string{"exec", pod, "--container=penstock", fmt.Sprint("--stdin=", stdin != nil), "--", "/usr/local/bin/penstock"}
	return r.kubectl(ctx, stdin, append(command, args...)...)
}

func (r *Release) chart() string { return filepath.Join(r.dir, "penstock") }

// scoped adds the context and the namespace to the arguments of kubectl.
func (r *Release) scoped(args ...string) []string {
	return append([]string{args[0], "--context=" + r.Context, "--namespace=" + r.Namespace}, args[1:]...)
}

func (r *Release) kubectl(ctx context.Context, stdin io.Reader, args ...string) error {
	_, err := r.run(ctx, stdin, "kubectl", r.scoped(args...)...)
	return err
}

func (r *Release) helm(ctx context.Context, args ...string) error {
	_, err := r.run(ctx, nil, "helm", append(args, "--kube-context="+r.Context, "--namespace="+r.Namespace)...)
	return err
}

// run returns the standard output of a tool. An error includes the tool's own message.
func (r *Release) run(ctx context.Context, stdin io.Reader, tool string, args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, r.Wait)
	defer cancel()

	cmd := exec.CommandContext(ctx, tool, args...)
	cmd.Stdin = stdin
	cmd.WaitDelay = 10 * time.Second
	out, err := cmd.Output()
	if err == nil {
		return strings.TrimSpace(string(out)), nil
	}

	if ctx.Err() != nil {
		err = ctx.Err()
	} else if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		err = fmt.Errorf("%w: %s", err, bytes.TrimSpace(exit.Stderr))
	}
	return "", fmt.Errorf("%s %s: %w", tool, args[0], err)
}
