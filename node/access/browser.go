package access

import (
	"fmt"
	"net"
	"net/http"
	"os"
	"slices"
	"strings"

	"penstock/internal/browser"
	"penstock/internal/limit/unauthenticated"
)

var errSite = fmt.Errorf("%w: a browser's requests need a token, unless they show that they come from this node's own pages", ErrForbidden)

// checkOpen protects a node without tokens, which trusts callers by their network location alone. It checks Host for every
// caller, because DNS rebinding can point a page's own name at this node, even through a firewall.
func (g *Authorizer) checkOpen(r *http.Request) error {
	if browser.Foreign(r) {
		return errSite
	}
	if !g.ownName(r.Host) {
		return fmt.Errorf("%w: this node has no tokens, and the host %.64q is not an IP address, localhost or a name of this node; "+
			"add it to auth.allowed_hosts", ErrForbidden, r.Host)
	}
	return nil
}

// isLocal reports whether the caller is on this machine. A proxy or a tunnel connects from loopback too, but usually adds a
// header, or passes on a name from auth.allowed_hosts.
func (g *Authorizer) isLocal(r *http.Request) bool {
	if !unauthenticated.IsLoopback(unauthenticated.Address(r.RemoteAddr)) || unauthenticated.Proxied(r) {
		return false
	}

	host := hostOf(r.Host)
	isPublicName := slices.ContainsFunc(g.cfg.Hosts, func(name string) bool { return strings.EqualFold(host, name) })
	return !isPublicName || strings.EqualFold(host, "localhost") || unauthenticated.IsLoopback(host)
}

func hostOf(hostPort string) string {
	host := hostPort
	if h, _, err := net.SplitHostPort(hostPort); err == nil {
		host = h
	}
	return strings.TrimSuffix(strings.Trim(host, "[]"), ".")
}

// ownName reports whether the host is safe from DNS rebinding: an IP address, or a name of this node.
func (g *Authorizer) ownName(hostPort string) bool {
	host := hostOf(hostPort)
	if host == "" || net.ParseIP(host) != nil || strings.EqualFold(host, "localhost") {
		return true
	}
	for _, name := range g.names {
		if strings.EqualFold(host, name) {
			return true
		}
	}
	return false
}

// namesOf returns the configured hosts, those of the addresses, and the machine's name.
func namesOf(cfg Config) []string {
	names := slices.Clone(cfg.Hosts)
	if host, err := os.Hostname(); err == nil {
		names = append(names, host)
	}
	for _, a := range cfg.Addresses {
		if host, _, err := net.SplitHostPort(a); err == nil && host != "" {
			names = append(names, host)
		}
	}
	return names
}
