package access

import (
	"fmt"
	"net"
	"net/http"
	"net/url"
	"os"
	"strings"
)

var errSite = fmt.Errorf("%w: requests from pages of other sites need a token", ErrForbidden)

// fromThisSite rejects a request that a browser sends for a page of another site. It protects the
// credentials that a browser lends to every page: its network address, its client certificate, and a password.
// For local callers it also checks Host, because DNS rebinding can point a page's own name at this node.
func (g *Authorizer) fromThisSite(r *http.Request, local bool) error {
	switch r.Header.Get("Sec-Fetch-Site") {
	case "", "none", "same-origin": // not a browser, a typed URL, or a page of this address
	default:
		return errSite
	}
	for _, origin := range r.Header.Values("Origin") {
		if u, err := url.Parse(origin); err != nil || !strings.EqualFold(u.Host, r.Host) {
			return errSite
		}
	}
	if local && !g.ownName(r.Host) {
		return fmt.Errorf("%w, and %.64q is not an IP address, localhost or a name of this node", errSite, r.Host)
	}
	return nil
}

// ownName reports whether the host is safe from DNS rebinding: an IP address, or a name of this node.
func (g *Authorizer) ownName(hostPort string) bool {
	host := hostPort
	if h, _, err := net.SplitHostPort(hostPort); err == nil {
		host = h
	}
	host = strings.TrimSuffix(strings.Trim(host, "[]"), ".")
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

// namesOf returns the hosts of the addresses, and the machine's name.
func namesOf(addresses []string) (names []string) {
	if host, err := os.Hostname(); err == nil {
		names = append(names, host)
	}
	for _, a := range addresses {
		if host, _, err := net.SplitHostPort(a); err == nil && host != "" {
			names = append(names, host)
		}
	}
	return names
}
