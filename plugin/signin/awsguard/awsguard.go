// Package awsguard works around a fault of the AWS SDK, for the node and the connectors.
package awsguard

import (
	"context"
	"errors"
	"reflect"

	"github.com/aws/smithy-go/middleware"
)

// ErrInvalidResponse takes the place of the panic.
var ErrInvalidResponse = errors.New("the container's credentials endpoint sent an invalid response")

// RejectNull is an API option for a container's credentials endpoint. It keeps the body "null" from ending the process: the
// SDK (credentials v1.22.10) decodes that to a nil pointer, and follows it in a goroutine of its own, where no caller can recover.
func RejectNull(stack *middleware.Stack) error {
	return stack.Initialize.Add(middleware.InitializeMiddlewareFunc("RejectNull", rejectNull), middleware.Before)
}

func rejectNull(
	ctx context.Context, in middleware.InitializeInput, next middleware.InitializeHandler,
) (out middleware.InitializeOutput, metadata middleware.Metadata, err error) {
	// After an error status, the SDK panics while it decodes the response.
	defer func() {
		if recover() != nil {
			err = ErrInvalidResponse
		}
	}()
	out, metadata, err = next.HandleInitialize(ctx, in)

	// After a success, it would panic later. The result's type is internal to the SDK, so only reflection can see the nil.
	if err == nil && reflect.ValueOf(out.Result).IsNil() {
		err = ErrInvalidResponse
	}
	return out, metadata, err
}
