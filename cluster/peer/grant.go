package peer

import (
	"context"
	"errors"
	"fmt"
)

// A grant says for whom something is done: opaque bytes that the caller puts into the context of Propose, Call or a membership change.
// It travels with the request to the node that carries it out, and Config.Admit looks at it there once more, so that who was removed is
// refused wherever the request came in. What a node does by itself carries none.

// maxGrant bounds the bytes of a grant.
const maxGrant = 4 << 10

// ErrForbidden: the node that was to carry the request out refuses its grant. Nothing was done.
var ErrForbidden = errors.New("forbidden")

type grantKey struct{}

// WithGrant gives what is done under the context to the holder of the grant; nil makes it the node's own.
func WithGrant(ctx context.Context, grant []byte) context.Context {
	if len(grant) == 0 && GrantOf(ctx) == nil {
		return ctx
	}
	return context.WithValue(ctx, grantKey{}, grant)
}

// GrantOf is the grant of the context, nil when there is none.
func GrantOf(ctx context.Context) []byte {
	grant, _ := ctx.Value(grantKey{}).([]byte)
	return grant
}

// Request describes a request that a node is about to carry out.
type Request struct {
	From   string // the node that sent it
	Member bool   // whether From is a member of the cluster; Server leaves this to its caller
	Method string
	Grant  []byte // empty if From acts on its own behalf
	Body   []byte // must not be modified or retained
}

// Admit returns an error that wraps ErrForbidden if admit refuses the request. A nil admit accepts everything.
func Admit(admit func(Request) error, q Request, node string) error {
	if admit == nil {
		return nil
	}
	if err := admit(q); err != nil {
		return fmt.Errorf("%w on node %s: %w", ErrForbidden, node, err)
	}
	return nil
}
