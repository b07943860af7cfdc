package webhook

import (
	"net/http"
	"net/url"
	"slices"
	"strings"

	"penstock/emit/sink"
	"penstock/internal/delivery"
	"penstock/internal/spec"
)

// canBeForwarded reports whether a proxy gets the webhook's requests themselves. Most proxies open tunnels only to port
// 443, and expect to forward plain http.
//
// A forwarded request has one name for both the place to connect to and the header Host. So it needs a tunnel if the two
// differ: with a Host of its own, and with deny_private, which must choose the address.
func canBeForwarded(w spec.Webhook) bool {
	for name := range w.Headers {
		if strings.EqualFold(name, "Host") {
			return false
		}
	}
	return !w.DenyPrivate && strings.HasPrefix(strings.ToLower(w.URL), "http:")
}

// forwardingProxy returns the proxy that gets the requests themselves, or nil. The scheme is always http, because dialProxy
// does the handshake.
func (d dialer) forwardingProxy() *url.URL {
	if !d.forwards {
		return nil
	}
	return &url.URL{Scheme: "http", Host: d.proxy.address, User: d.proxy.user}
}

// forwarded corrects the result of a forwarded request, if its status is one with which proxies report their own
// failures. Those say nothing about the events, so they must neither make dead letters at once nor count as delivered.
func (p *Proxy) forwarded(result sink.Result) sink.Result {
	switch status := result.Status; {
	case status == http.StatusProxyAuthRequired:
		return sink.Result{Class: delivery.ClassTransient, Reason: p.failed("responded with "+result.Reason, nil).Error()}
	case status == http.StatusUnauthorized, status == http.StatusForbidden, status >= 500:
		result.Reason += " (from the destination or the proxy " + p.address + ")"
		final := []delivery.Class{delivery.ClassNone, delivery.ClassPermanent, delivery.ClassPoison}
		if slices.Contains(final, result.Class) {
			result.Class = delivery.ClassTransient
		}
	}
	return result
}
