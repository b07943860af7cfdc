package spec

import (
	"bytes"
	"encoding/json"
	"errors"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
)

// Plugin names the plugin of a source or emitter, and configures it.
type Plugin struct {
	// Name is an entry of the node's plugins.executables, or else a connector of penstock-connect. It is never a path,
	// because a spec must not be able to run a program of its choice.
	Name string `json:"name" yaml:"name"`
	// Connector selects a connector within the executable. Empty means Name.
	Connector string `json:"connector,omitempty" yaml:"connector"`
	// Config is a JSON object for the plugin. Its strings may contain references to secrets.
	Config RawJSON `json:"config,omitempty" yaml:"config"`
	// The node ends a plugin that takes longer than Timeout for a call, or has more than MaxMemory resident.
	Timeout   Duration `json:"timeout" yaml:"timeout"`
	MaxMemory Size     `json:"max_memory" yaml:"max_memory"`
}

// The default bounds of a plugin.
const (
	DefaultPluginTimeout = Duration(30 * time.Second)
	DefaultPluginMemory  = Size(512 << 20)
)

const maxPluginConfig = 64 << 10

var (
	credentialKey = regexp.MustCompile(`(?i)(password|passphrase|secret|token|(api|private|secret|secret_access)[_-]?key)$`)
	// inlineCredential matches a password in a URL or a connection string, and a private key as PEM.
	inlineCredential = regexp.MustCompile(`(?i)://[^/@\s:]*:[^/@\s]+@|password='?[^\s&;']|PRIVATE KEY-----`)
)

func (g *Plugin) normalize() {
	orElse(&g.Timeout, DefaultPluginTimeout)
	orElse(&g.MaxMemory, DefaultPluginMemory)
}

func (g *Plugin) validate(p *problems, path string) {
	p.name(path+".name", g.Name)
	if g.Connector != "" {
		p.name(path+".connector", g.Connector)
	}
	inRange(p, path+".timeout", g.Timeout, Duration(time.Second), maxTimeout)
	inRange(p, path+".max_memory", g.MaxMemory, 16<<20, 64<<30)
	if len(g.Config) > maxPluginConfig {
		p.add(path+".config", "%d bytes, more than %d", len(g.Config), maxPluginConfig)
		return
	}
	_, err := g.MapConfig(func(key, text string) string {
		switch literal := withoutReferences(text); {
		case strings.Contains(literal, "${env:"), strings.Contains(literal, "${file:"):
			p.add(path+"."+key, "contains a malformed reference; want ${env:NAME} or ${file:/path}")
		case credentialKey.MatchString(key) && text != "" && literal == text, inlineCredential.MatchString(literal):
			p.add(path+"."+key, "contains a credential: "+wantReference)
		}
		return text
	})
	if err != nil {
		p.add(path+".config", "%v", err)
	}
}

// MapConfig returns Config with each string replaced by the result of f. key is a path such as config.tls.ca.
func (g *Plugin) MapConfig(f func(key, text string) string) ([]byte, error) {
	object := map[string]any{}
	d := json.NewDecoder(bytes.NewReader(g.Config))
	d.UseNumber()
	if len(g.Config) > 0 && d.Decode(&object) != nil {
		return nil, errors.New("want a mapping of the plugin's settings")
	}
	return json.Marshal(mapStrings("config", object, f))
}

func mapStrings(key string, value any, f func(key, text string) string) any {
	switch v := value.(type) {
	case string:
		return f(key, v)
	case []any:
		for i := range v {
			v[i] = mapStrings(key+"["+strconv.Itoa(i)+"]", v[i], f)
		}
	case map[string]any:
		for _, name := range slices.Sorted(maps.Keys(v)) {
			v[name] = mapStrings(key+"."+name, v[name], f)
		}
	}
	return value
}
