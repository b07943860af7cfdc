package config

import (
	"fmt"
	"net/netip"
	"path/filepath"
	"regexp"
	"strings"

	"penstock/emit/webhook"
	"penstock/internal/secret"
)

// Emitters limits the access of channel specs to this node's machine and network. A spec cannot override it.
type Emitters struct {
	SecretDirs  []string `yaml:"secret_dirs" reload:"true" sample:"/etc/penstock/secrets" doc:"directories whose files channels may use as secrets"`
	SecretEnv   []string `yaml:"secret_env" reload:"true" sample:"PENSTOCK_SECRET_*" doc:"variables that channels may use as secrets; a final * matches any ending"`
	FileDirs    []string `yaml:"file_dirs" sample:"# /srv/archive" doc:"directories below which file emitters may write, besides the data directory; empty allows all"`
	DenyPrivate bool     `yaml:"deny_private" doc:"webhooks may connect to public internet addresses only, regardless of their spec"`
	AWSNodeRole bool     `yaml:"aws_node_role" doc:"webhooks may sign with the node's own AWS credentials, so every admin of a channel can act in that role"`
	Proxy       string   `yaml:"proxy" sample:"# http://egress.example:3128" doc:"HTTP proxy for webhooks; with a password, a reference to the whole URL"`
	NoProxy     []string `yaml:"no_proxy" sample:"# internal.example" doc:"domains, addresses and networks that webhooks reach without the proxy"`
}

// defaultEmitters returns the defaults of the emitters section. The secret directories leave out /run/secrets, because
// Kubernetes mounts the service account's token there.
func defaultEmitters() Emitters {
	return Emitters{SecretDirs: []string{"/etc/penstock/secrets"}, SecretEnv: []string{"PENSTOCK_SECRET_*"}}
}

var envPattern = regexp.MustCompile(`^[A-Za-z_]\w*\*?$`)

func (k *checker) emitters() {
	for _, dir := range k.Emitters.SecretDirs {
		data, _ := filepath.Abs(k.Node.DataDir)
		if rel, err := filepath.Rel(dir, data); err != nil || filepath.IsLocal(rel) {
			k.bad("emitters.secret_dirs", dir, "want absolute directories that do not contain node.data_dir")
		}
	}

	for _, dir := range k.Emitters.FileDirs {
		if !filepath.IsAbs(dir) {
			k.bad("emitters.file_dirs", dir, "want absolute directories")
		}
	}

	for _, name := range k.Emitters.SecretEnv {
		if !envPattern.MatchString(name) {
			k.bad("emitters.secret_env", name, "want names of variables, or prefixes followed by *")
		}
	}

	k.proxy()
}

// noProxyPattern matches the characters of a domain.
var noProxyPattern = regexp.MustCompile(`^\.?[\w-]+(\.[\w-]+)*$`)

func (k *checker) proxy() {
	for _, entry := range k.Emitters.NoProxy {
		_, prefixErr := netip.ParsePrefix(entry)
		_, addrErr := netip.ParseAddr(entry)
		if prefixErr != nil && addrErr != nil && !noProxyPattern.MatchString(entry) {
			k.bad("emitters.no_proxy", entry, "want domains, IP addresses or networks such as 10.0.0.0/8, without a port or *")
		}
	}

	// The error leaves the address out, because it may have a password in any of several forms.
	const key = "emitters.proxy"
	reject := func(allowed string) {
		k.errs = append(k.errs, &Fault{Where: k.origins[key].where, Key: key, Value: "REDACTED", Allowed: allowed})
	}

	switch address := k.Emitters.Proxy; {
	case address == "" || reference.MatchString(address):
	case strings.Contains(address, "@"):
		reject("a URL with credentials must be a reference, ${file:/path} or ${env:NAME}, to the whole URL")
	default:
		if _, err := webhook.ParseProxy(address, nil); err != nil {
			reject(err.Error())
		}
	}
}

// WebhookProxy reads emitters.proxy and the secret behind it. It returns nil if there is no proxy.
func (c *Config) WebhookProxy() (*webhook.Proxy, error) {
	if c.Emitters.Proxy == "" {
		return nil, nil
	}

	address, err := secret.Resolve(c.Emitters.Proxy)
	if err != nil {
		return nil, fmt.Errorf("emitters.proxy: %w", err)
	}
	proxy, err := webhook.ParseProxy(address, c.Emitters.NoProxy)
	if err != nil {
		return nil, fmt.Errorf("emitters.proxy: %w", err)
	}
	return proxy, nil
}

// SecretPolicy returns the secrets that channels may use. It reserves every secret that the configuration
// itself uses: all references, and the files of TLS keys.
func (c *Config) SecretPolicy() secret.Policy {
	p := secret.Policy{Dirs: c.Emitters.SecretDirs, Env: c.Emitters.SecretEnv}
	for key, field := range schemaOf(c).fields {
		values, _ := field.Interface().([]string)
		if one, ok := field.Interface().(string); ok && one != "" {
			values = []string{one}
		}
		for _, v := range values {
			switch {
			case secret.HasReference(v):
				p.Reserved = append(p.Reserved, v)
			case strings.HasPrefix(key, "tls.") && strings.HasSuffix(key, "key"):
				p.Reserved = append(p.Reserved, "${file:"+v+"}")
			}
		}
	}
	return p
}
