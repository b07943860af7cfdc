package demo

import (
	"fmt"
	"net/http"
	"sync/atomic"
)

const refund = "order.refunded"

// Receiver takes every webhook, but /billing rejects refunds until a POST to /fix, and again after one to /break. It is
// safe for concurrent use.
type Receiver struct{ fixed atomic.Bool }

// Fixed reports whether /billing takes refunds.
func (r *Receiver) Fixed() bool { return r.fixed.Load() }

// SetFixed does the same as a POST to /fix or /break.
func (r *Receiver) SetFixed(fixed bool) { r.fixed.Store(fixed) }

// ServeHTTP handles the webhooks, /fix and /break. It never reads a body.
func (r *Receiver) ServeHTTP(w http.ResponseWriter, req *http.Request) {
	switch path := req.URL.Path; {
	case req.Method != http.MethodPost:
		w.Header().Set("Allow", http.MethodPost)
		http.Error(w, "use POST, as in: curl -X POST http://"+req.Host+"/fix", http.StatusMethodNotAllowed)
	case path == "/fix":
		r.fixed.Store(true)
		fmt.Fprintln(w, "billing now takes refunds; next: penstock dlq replay orders/billing --wait")
	case path == "/break":
		r.fixed.Store(false)
		fmt.Fprintln(w, "billing rejects refunds again")
	case path == "/billing" && req.Header.Get("Ce-Type") == refund && !r.fixed.Load():
		http.Error(w, "refunds are not enabled for this account", http.StatusUnprocessableEntity)
	case path != "/billing" && path != "/crm" && path != "/tracking":
		http.NotFound(w, req)
	}
}
