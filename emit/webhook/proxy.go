package webhook

import (
	"cmp"
	"encoding/base64"
	"errors"
	"net"
	"net/netip"
	"net/url"
	"slices"
	"strings"
)

// Proxy is the HTTP proxy through which a node's webhooks leave. It never changes, so it is safe for concurrent use.
type Proxy struct {
	address       string // host:port, the only part that errors may show
	tls           bool
	user          *url.Userinfo // may be nil
	authorization string        // the value of Proxy-Authorization, or ""
	except        []string
}

// ParseProxy reads http://HOST:PORT or https://HOST:PORT, with an optional user and password. Destinations that
// match an entry of except get a direct connection: a name matches with its subdomains, and a network such as
// 10.0.0.0/8 matches a URL that has such an address. The error does not quote the URL.
func ParseProxy(address string, except []string) (*Proxy, error) {
	u, err := url.Parse(address)
	if err != nil || (u.Scheme != "http" && u.Scheme != "https") || u.Hostname() == "" || (u.Path != "" && u.Path != "/") || u.RawQuery+u.Fragment != "" {
		return nil, errors.New("want http://HOST:PORT or https://HOST:PORT, with special characters of a password percent-encoded")
	}

	p := &Proxy{tls: u.Scheme == "https", user: u.User, except: except}
	port := "80"
	if p.tls {
		port = "443"
	}
	p.address = net.JoinHostPort(u.Hostname(), cmp.Or(u.Port(), port))

	if u.User != nil {
		password, _ := u.User.Password()
		p.authorization = "Basic " + base64.StdEncoding.EncodeToString([]byte(u.User.Username()+":"+password))
	}
	return p, nil
}

// Address returns the proxy's host and port, without its credentials.
func (p *Proxy) Address() string { return p.address }

// forHost returns p, or nil if the host gets a direct connection. p may be nil.
func (p *Proxy) forHost(host string) *Proxy {
	host = strings.ToLower(strings.TrimSuffix(host, "."))
	ip, notIP := netip.ParseAddr(host)
	matches := func(entry string) bool {
		if network, err := netip.ParsePrefix(entry); err == nil {
			return network.Contains(ip.Unmap())
		}
		if address, err := netip.ParseAddr(entry); err == nil {
			return address.Unmap() == ip.Unmap()
		}
		name := strings.ToLower(strings.TrimPrefix(entry, "."))
		return host == name || (notIP != nil && strings.HasSuffix(host, "."+name))
	}

	if p == nil || slices.ContainsFunc(p.except, matches) {
		return nil
	}
	return p
}
