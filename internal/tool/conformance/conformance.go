// Package conformance tests a plugin against the protocol, through the same host that a node uses.
//
// It sees only the plugin's responses, so it cannot tell whether an event has really reached the destination.
package conformance

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"penstock/internal/pluginhost"
	"penstock/internal/secret"
	"penstock/internal/spec"
	"penstock/internal/untrusted"
	"penstock/plugin"
	"penstock/plugin/pluginv1"
)

// Options select the plugin to test.
type Options struct {
	Executable, Connector string
	// Source and Sink are JSON configurations, which may have references to secrets. An empty one leaves out that role.
	Source, Sink string
	// Dir gets a temporary directory for the sockets.
	Dir string
	Env []string
	// Wait is how long a source may take to return an expected record.
	Wait   time.Duration
	Logger *slog.Logger
}

// Result says whether the plugin follows one rule.
type Result struct {
	Role   string `json:"role"`
	Rule   string `json:"rule"`
	OK     bool   `json:"ok"`
	Detail string `json:"detail,omitempty"`
}

type rule struct {
	name  string
	check func(context.Context) error
}

// Run tests each role until its first failure, because every rule builds on the earlier ones. An error means that the
// suite could not run.
func Run(ctx context.Context, o Options) (results []Result, err error) {
	path, err := filepath.Abs(o.Executable)
	if err != nil {
		return nil, err
	}

	dir, err := os.MkdirTemp(o.Dir, "conformance")
	if err != nil {
		return nil, fmt.Errorf("create a directory for the sockets: %w", err)
	}
	defer os.RemoveAll(dir)

	host := pluginhost.New(pluginhost.Config{
		Dir:         dir,
		Executables: map[string]pluginhost.Executable{o.Connector: {Path: path}},
		Env:         o.Env,
		Secrets:     anySecret{},
		Logger:      o.Logger,
	})

	if o.Source != "" {
		s := &sourceSuite{suite: newSuite(host, o.Connector, o.Source, plugin.RoleSource), wait: o.Wait}
		results = s.run(ctx, "source", s.rules())
	}
	if o.Sink != "" {
		s := &sinkSuite{suite: newSuite(host, o.Connector, o.Sink, plugin.RoleSink)}
		results = append(results, s.run(ctx, "sink", s.rules())...)
	}
	return results, nil
}

// anySecret trusts the references, because they come from the user's own command line.
type anySecret struct{}

func (anySecret) Read(_ context.Context, ref string) (string, error) { return secret.Resolve(ref) }

// suite holds the parts that both roles share.
type suite struct {
	host        *pluginhost.Host
	spec        spec.Plugin
	id          *plugin.Instance
	process     *pluginhost.Process
	description *plugin.Description
}

func newSuite(host *pluginhost.Host, connector, config string, role pluginv1.Role) *suite {
	return &suite{
		host: host,
		spec: spec.Plugin{
			Name:      connector,
			Config:    spec.RawJSON(config),
			Timeout:   spec.DefaultPluginTimeout,
			MaxMemory: spec.DefaultPluginMemory,
		},
		// The random id keeps the marks of earlier runs out of the way.
		id: &plugin.Instance{
			Role:       role,
			ClusterId:  strings.ToLower(rand.Text()),
			Channel:    "conformance",
			Name:       "conformance",
			Generation: 1,
		},
	}
}

func (s *suite) run(ctx context.Context, role string, own []rule) (results []Result) {
	defer s.kill()

	common := []rule{
		{"makes the handshake", s.restart},
		{"reports its health and gauges", s.healthy},
		{"describes itself without secrets", s.describes},
		{"rejects an unknown setting", s.rejectsUnknownSetting},
		{"passes its own check", s.passesCheck},
	}

	for _, r := range append(common, own...) {
		if err := r.check(ctx); err != nil {
			return append(results, Result{Role: role, Rule: r.name, Detail: untrusted.Reveal(err)})
		}
		results = append(results, Result{Role: role, Rule: r.name, OK: true})
	}
	return results
}

func (s *suite) kill() {
	if s.process != nil {
		s.process.Kill(errors.New("the suite killed it"))
	}
}

// restart kills the process, and starts another one as a new owner would.
func (s *suite) restart(ctx context.Context) (err error) {
	s.kill()
	s.id.Epoch++
	s.process, err = s.host.Start(ctx, s.spec, s.id)
	return err
}

func (s *suite) healthy(ctx context.Context) error { return s.process.CheckHealth(ctx) }

func (s *suite) describes(ctx context.Context) (err error) {
	if s.description, err = s.host.Describe(ctx, s.spec, s.id); err != nil {
		return err
	}
	return s.description.Validate()
}

func (s *suite) rejectsUnknownSetting(ctx context.Context) error {
	in := proto.CloneOf(s.process.Instance)
	members := strings.TrimPrefix(string(in.Config), "{")
	if members != "}" {
		members = "," + members
	}
	in.Config = []byte(`{"no_such_setting":1` + members)

	_, err := pluginv1.NewConnectorClient(s.process).Describe(ctx, in)
	if plugin.ClassOf(err) != plugin.ClassPermanent {
		return fmt.Errorf("want INVALID_ARGUMENT from Describe for the key no_such_setting, got %w", cmp.Or(err, errors.New("no error")))
	}
	return nil
}

func (s *suite) passesCheck(ctx context.Context) error {
	response, err := pluginv1.NewConnectorClient(s.process).Check(ctx, s.process.Instance)
	for _, f := range response.GetFindings() {
		if !f.Ok {
			return s.process.Text(f.Subject + ": " + f.Detail).Quote(errors.New("a finding fails"))
		}
	}
	return err
}

func (s *suite) stops(ctx context.Context) error {
	if err := s.healthy(ctx); err != nil {
		return err
	}

	s.process.Close()
	if err := s.process.Err(); errors.Is(err, pluginhost.ErrStopIgnored) {
		return err
	}
	return nil
}
