package config

import (
	"fmt"

	"penstock/internal/certs"
)

// TLS names the node's PEM files and the mode of each port. The node reloads the files when their content changes.
type TLS struct {
	Cert     string     `yaml:"cert" sample:"# /etc/penstock/tls/n1.pem" doc:"this node's certificate (penstock tls init)"`
	Key      string     `yaml:"key" sample:"# /etc/penstock/tls/n1.key" doc:"its private key"`
	CA       string     `yaml:"ca" sample:"# /etc/penstock/tls/ca.pem" doc:"the CAs that sign node and client certificates"`
	ClientCA string     `yaml:"client_ca" sample:"# /etc/penstock/tls/company-ca.pem" doc:"more CAs for client certificates; they cannot sign nodes"`
	HTTPCert string     `yaml:"http_cert" sample:"# /etc/penstock/tls/public.pem" doc:"another certificate for the HTTP port; default: cert"`
	HTTPKey  string     `yaml:"http_key" sample:"# /etc/penstock/tls/public.key" doc:"its private key"`
	HTTP     certs.Mode `yaml:"http" sample:"# require" doc:"off | accept | require; default: require if cert is set, else off"`
	Raft     certs.Mode `yaml:"raft" sample:"# require" doc:"the same for the Raft port"`
	Gossip   certs.Mode `yaml:"gossip" sample:"# require" doc:"the same for the gossip port"`
}

// Files returns the paths of the PEM files.
func (t TLS) Files() certs.Files {
	return certs.Files{Cert: t.Cert, Key: t.Key, CA: t.CA, ClientCA: t.ClientCA, HTTPCert: t.HTTPCert, HTTPKey: t.HTTPKey}
}

// Mode applies the default to one of the fields HTTP, Raft and Gossip.
func (t TLS) Mode(set certs.Mode) certs.Mode {
	switch {
	case set != "":
		return set
	case t.Cert != "":
		return certs.Require
	}
	return certs.Off
}

// BetweenNodes reports whether the Raft port or the gossip port uses TLS.
func (t TLS) BetweenNodes() bool { return t.Mode(t.Raft) != certs.Off || t.Mode(t.Gossip) != certs.Off }

type port struct {
	name, addr string
	mode       certs.Mode
}

func (c *Config) ports() []port {
	t := c.TLS
	return []port{
		{"http", c.Node.HTTP, t.Mode(t.HTTP)},
		{"raft", c.Node.Raft, t.Mode(t.Raft)},
		{"gossip", c.Node.Gossip, t.Mode(t.Gossip)},
	}
}

func beyondLoopback(addr string) bool {
	host, _, err := splitAddress(addr)
	return err == nil && !loopback(host)
}

func (k *checker) tlsFiles() {
	t := k.TLS
	for _, f := range []struct {
		key, value string
		needed     bool
		because    string
	}{
		{"tls.cert", t.Cert, t.Files() != certs.Files{}, "another file of the tls section is set"},
		{"tls.key", t.Key, t.Cert != "", "tls.cert is set"},
		{"tls.ca", t.CA, t.Cert != "" && t.BetweenNodes(), "nodes verify each other's certificates"},
		{"tls.http_cert", t.HTTPCert, t.HTTPKey != "", "tls.http_key is set"},
		{"tls.http_key", t.HTTPKey, t.HTTPCert != "", "tls.http_cert is set"},
	} {
		if f.needed && f.value == "" {
			k.bad(f.key, "", "must be set, because "+f.because)
		}
	}
}

// tlsModes checks each port by itself, because TLS on one port does not protect the others.
func (k *checker) tlsModes() {
	for _, p := range k.ports() {
		switch {
		case p.mode != certs.Off && p.mode != certs.Accept && p.mode != certs.Require:
			k.bad("tls."+p.name, string(p.mode), "want off, accept or require")
		case p.mode != certs.Off && k.TLS.Cert == "":
			k.bad("tls."+p.name, string(p.mode), "needs tls.cert and tls.key; `penstock tls init` creates them")
		default:
			k.plaintext("node."+p.name, p)
		}
	}
	k.plaintext("node.sqs", port{"http", k.Node.SQS, k.TLS.Mode(k.TLS.HTTP)})
}

func (k *checker) plaintext(key string, p port) {
	if p.mode != certs.Require && beyondLoopback(p.addr) && !k.Node.InsecurePlaintext {
		k.bad(key, p.addr, fmt.Sprintf("is not loopback, and tls.%s is %s: require TLS (docs/operate/tls.md), or set "+
			"node.insecure_plaintext: true to allow traffic that anyone on the network can read and change", p.name, p.mode))
	}
}

func (c *Config) tlsWarnings() (out []string) {
	for _, p := range c.ports() {
		if p.mode == certs.Accept {
			out = append(out, "tls."+p.name+": accept still allows plaintext, so it protects nothing yet; switch to require")
		}
	}
	if c.Node.InsecurePlaintext {
		out = append(out, "node.insecure_plaintext: anyone on the network can read and change the traffic of a port without TLS")
	}
	if beyondLoopback(c.Node.HTTP) && !c.Auth.Required() {
		out = append(out, "auth: not set, so anyone who reaches node.http can read and write events (docs/operate/access.md)")
	}
	if beyondLoopback(c.Node.SQS) && !c.Auth.Required() {
		out = append(out, "auth: not set, so anyone who reaches node.sqs can send, receive and acknowledge (docs/operate/access.md)")
	}
	return out
}
