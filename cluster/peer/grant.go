package peer

import (
	"context"
	"errors"
	"fmt"
)

// A grant identifies the user behind a request. It is opaque to this package. The caller puts it into the
// context, and it travels to the node that carries the request out. That node checks it again, so a removed
// user is rejected wherever the request arrived. A node's own requests carry no grant.

// maxGrant bounds the bytes of a grant.
const maxGrant = 4 << 10

// ErrForbidden means that the executing node rejected the request. Nothing was done.
var ErrForbidden = errors.New("forbidden")

// ErrNotMember means that the executing node rejected the node that sent the request. Nothing was done. Unlike
// ErrForbidden, it says nothing about the user, whose request may succeed through another node.
var ErrNotMember = errors.New("not a member")

type grantKey struct{}

// WithGrant returns a context whose requests carry the grant, of at most 4 KiB. With nil they are the node's
// own.
func WithGrant(ctx context.Context, grant []byte) context.Context {
	if len(grant) == 0 && GrantOf(ctx) == nil {
		return ctx
	}
	return context.WithValue(ctx, grantKey{}, grant)
}

// GrantOf returns the context's grant, or nil.
func GrantOf(ctx context.Context) []byte {
	grant, _ := ctx.Value(grantKey{}).([]byte)
	return grant
}

// Request describes a request that a node is about to carry out.
type Request struct {
	From    string // the node that sent it
	Member  bool   // whether From is a member of the cluster; Server leaves this to its caller
	Leaving bool   // whether From has just been removed; also left to the caller
	Method  string
	Grant   []byte // empty if From acts on its own behalf
	Body    []byte // must not be modified or retained
}

// Admit returns an error if admit rejects the request. It wraps ErrNotMember if that of admit does, and ErrForbidden
// otherwise. A nil admit accepts everything.
func Admit(admit func(Request) error, req Request, node string) error {
	if admit == nil {
		return nil
	}

	err := admit(req)
	if err == nil || errors.Is(err, ErrNotMember) {
		return err
	}
	return fmt.Errorf("%w on node %s: %w", ErrForbidden, node, err)
}
