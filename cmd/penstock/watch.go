package main

import (
	"context"
	"fmt"
	"time"

	"penstock/client"
)

const watchInterval = 2 * time.Second

// watch calls show repeatedly until it is interrupted or gets a permanent error. Temporary errors, such as those during an
// election, are only printed.
func (a *app) watch(ctx context.Context, show func(context.Context) error) error {
	ctx, cancel := interruptible(ctx)
	defer cancel()

	for {
		switch err := show(ctx); {
		case err == nil || ctx.Err() != nil:
		case client.Retryable(err):
			a.notef("penstock: %v", err)
		default:
			return ignoreInterrupt(err)
		}

		select {
		case <-ctx.Done():
			return nil
		case <-time.After(watchInterval):
			fmt.Fprintln(a.stdout)
		}
	}
}
