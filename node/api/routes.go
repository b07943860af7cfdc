package api

import "penstock/node/access"

// route declares an endpoint and the checks that run before its handler.
type route struct {
	pattern string
	// need is the required role, on the pattern's channel if it has one, and otherwise on all. The zero value is public.
	need access.Need

	// query lists the allowed parameters. If it is nil, the query is not checked.
	query []string
	// headers lists the request's headers, for the OpenAPI document.
	headers []string
	// body limits the body's size on the wire. 0 means no body, and eventsBody means limits.body_bytes.
	body int64

	// change marks a write. A stopping node finishes running writes and rejects new ones other than inbound webhooks.
	change bool
	// action names the route in the audit record of a 403.
	action string
	// takes marks a route that takes events. Its rejections are counted by channel. A route for producers also allows
	// Basic auth.
	takes senders
	// stream lifts the time limit for as long as the client keeps reading.
	stream bool

	// handle comes from typed, typedBody or typedAction, unless it writes its own response.
	handle handler
}

// The roles that routes require. Public routes must say so explicitly.
var (
	needNothing         = access.Need{}
	needCredential      = access.Need{Credential: true}
	needProducer        = access.NeedAny(access.Producer)
	needConsumer        = access.NeedAny(access.Consumer)
	needOffsetReader    = access.NeedAny(access.Producer, access.Consumer, access.Viewer) // producers need offsets to resume
	needViewer          = access.NeedAny(access.Viewer)
	needOperator        = access.NeedAny(access.Operator)
	needOperatorOrAdmin = access.NeedAny(access.Operator, access.Admin)
	needAdmin           = access.NeedAny(access.Admin)
	needExporter        = access.Need{Any: []access.Role{access.Operator}, Also: []access.Role{access.Consumer}} // dead letters with payload
	needBackupTaker     = access.Need{Any: []access.Role{access.Admin}, Also: []access.Role{access.Consumer}}    // of every channel
	needRestorer        = access.Need{Any: []access.Role{access.Admin}, Also: []access.Role{access.Producer}}    // a restore writes events

	// needSomeOperator is for a route without a channel in its path. Its handler finds the channels, and calls requireOperator.
	needSomeOperator = access.Need{Any: []access.Role{access.Operator}, AnyChannel: true}
)

const (
	eventsBody   = -1
	maxSmallBody = 64 << 10 // enough for a few ids and a reason
	maxWireExtra = 64 << 10 // overhead of a content encoding
)

// The media types of bodies that have no JSON schema.
var (
	eventsMedia = media("application/json", "application/x-ndjson", "text/plain", "application/cloudevents+json", "application/cloudevents-batch+json")
	linesMedia  = media("application/x-ndjson")
	anyMedia    = media("*/*")
)

// q returns a non-nil list of parameters.
func q(names ...string) []string { return append([]string{}, names...) }
