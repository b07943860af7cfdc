// Package pluginhost runs plugins: one process for each source or emitter, over hashicorp/go-plugin.
//
// A plugin that dies, hangs, floods its output or leaks memory harms only its own source or emitter. The host limits its
// time, memory, output and responses, kills it when it exceeds a limit, and restarts it after a backoff. This is not a
// sandbox, since a plugin runs as the node's user. What the calls mean is left to the callers.
package pluginhost

import (
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"log/slog"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	goplugin "github.com/hashicorp/go-plugin"
	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/protobuf/proto"

	"penstock/internal/secret"
	"penstock/internal/spec"
	"penstock/internal/untrusted"
	"penstock/plugin"
)

// companion is the executable that serves every name without an entry of its own.
const companion = "penstock-connect"

// Executable is a program that may run as a plugin.
type Executable struct {
	Path string
	// SHA256, if not empty, is checked before each start.
	SHA256 []byte
}

// Secrets resolves one reference.
type Secrets interface {
	Read(ctx context.Context, ref string) (string, error)
}

// Config holds a node's settings for its plugins.
type Config struct {
	// Dir is created with mode 0700. Each process gets a directory in it, for its socket and temporary files.
	Dir         string
	Executables map[string]Executable
	// Env names more variables that plugins inherit. A final * matches any ending.
	Env     []string
	Secrets Secrets
	Logger  *slog.Logger
	// StandIn, if set, takes the place of every process.
	StandIn StandIn
}

// Host starts plugins. It is safe for concurrent use.
type Host struct {
	cfg     Config
	metrics metrics
}

// New returns a host. It touches nothing until a plugin is started.
func New(cfg Config) *Host { return &Host{cfg: cfg} }

// Metrics returns the collector for all open supervisors.
func (h *Host) Metrics() prometheus.Collector { return &h.metrics }

// find returns the path of the plugin's executable, after checking its checksum.
func (h *Host) find(name string) (string, error) {
	e, ok := h.cfg.Executables[name]
	if !ok {
		e, ok = h.cfg.Executables[companion]
	}
	if !ok {
		return findCompanion()
	}

	if len(e.SHA256) == 0 {
		return e.Path, nil
	}
	same, err := (&goplugin.SecureConfig{Checksum: e.SHA256, Hash: sha256.New()}).Check(e.Path)
	if err == nil && !same {
		err = fmt.Errorf("%s does not have the checksum in plugins.executables", e.Path)
	}
	return e.Path, err
}

func findCompanion() (string, error) {
	self, err := os.Executable()
	if err != nil {
		return "", fmt.Errorf("find %s: %w", companion, err)
	}

	file := filepath.Join(filepath.Dir(self), companion)
	if _, err := os.Stat(file); err != nil {
		return "", fmt.Errorf("it is not in the node's plugins.executables, and %s is missing: %w", companion, err)
	}
	return file, nil
}

// inherited are the variables that every plugin gets. Others may hold the node's secrets.
var inherited = []string{"PATH", "LANG", "SSL_CERT_FILE", "SSL_CERT_DIR"}

func (h *Host) environment() []string {
	env := slices.DeleteFunc(os.Environ(), func(entry string) bool {
		name, _, _ := strings.Cut(entry, "=")
		return !h.inherits(name)
	})
	if !h.inherits(noInstanceRole) {
		env = append(env, noInstanceRole+"=true")
	}
	return env
}

// noInstanceRole is the variable that keeps the AWS SDKs from using the machine's own identity. Any admin could use that
// identity through a channel, and it may have access to the node's log, so it needs the same consent as credentials in the
// environment.
const noInstanceRole = "AWS_EC2_METADATA_DISABLED"

// inherits reports whether plugins inherit an environment variable.
func (h *Host) inherits(variable string) bool {
	return slices.ContainsFunc(slices.Concat(inherited, h.cfg.Env), func(pattern string) bool {
		ok, _ := path.Match(pattern, variable)
		return ok
	})
}

// configure returns a copy of id with the connector and the resolved configuration. The scrubber turns the secrets in
// a text back into their references.
func configure(ctx context.Context, g spec.Plugin, id *plugin.Instance, secrets Secrets) (*plugin.Instance, *untrusted.Scrubber, error) {
	scrubber := new(untrusted.Scrubber)
	var failed error
	config, err := g.MapConfig(func(key, text string) string {
		text, err := secret.Replace(text, func(ref string) (string, error) {
			value, err := secrets.Read(ctx, ref)
			scrubber.Add(ref, value)
			return value, err
		})
		if err != nil {
			failed = fmt.Errorf("%s: %w", key, err)
		}
		return text
	})

	in := proto.CloneOf(id)
	in.Connector = cmp.Or(g.Connector, g.Name)
	in.Config = config
	return in, scrubber, cmp.Or(err, failed)
}

// roleName returns the word for an instance in logs and metrics.
func roleName(id *plugin.Instance) string {
	if id.Role == plugin.RoleSource {
		return "source"
	}
	return "emitter"
}
