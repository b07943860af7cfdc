package main

import (
	"context"
	"fmt"
	"time"

	"penstock/client"
)

const watchInterval = 2 * time.Second

// watch calls show again and again, until an interrupt or a permanent error. It outlasts an election.
func watch(ctx context.Context, a *app, show func(context.Context) error) error {
	ctx, cancel := interruptible(ctx)
	defer cancel()
	for {
		switch err := show(ctx); {
		case err == nil || ctx.Err() != nil:
		case client.Retryable(err):
			a.talk("penstock: %v", err)
		default:
			return ignoreEnd(err)
		}
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(watchInterval):
			fmt.Fprintln(a.stdout)
		}
	}
}
