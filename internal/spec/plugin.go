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
	// An entry of the node's plugins.executables, or a connector of penstock-connect.
	//
	// It is never a path, because a spec must not be able to run a program of its choice.
	Name string `json:"name" yaml:"name" required:"true"`

	// Selects a connector if the executable has several.
	// Default: the name.
	Connector string `json:"connector,omitempty" yaml:"connector"`

	// The plugin's settings. Any string may contain references to secrets.
	Config RawJSON `json:"config,omitempty" yaml:"config"`

	// The limit for one call.
	// Default: 30s.
	Timeout Duration `json:"timeout" yaml:"timeout" range:"1s to 10m"`

	// The limit for resident memory.
	// Default: 512MiB.
	MaxMemory Size `json:"max_memory" yaml:"max_memory" range:"16MiB to 64GiB"`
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
	setDefault(&g.Timeout, DefaultPluginTimeout)
	setDefault(&g.MaxMemory, DefaultPluginMemory)
}

func (g *Plugin) validate(p *problems, path string) {
	p.name(path+".name", g.Name)
	if g.Connector != "" {
		p.name(path+".connector", g.Connector)
	}
	checkKey(p, path+".timeout", g, &g.Timeout)
	checkKey(p, path+".max_memory", g, &g.MaxMemory)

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
