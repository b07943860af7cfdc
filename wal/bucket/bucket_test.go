package bucket

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/loop"
)

func TestAHungReadDoesNotHoldUpATakeOver(t *testing.T) {
	simulate(t, func(t *testing.T, o *objects) {
		active, standby := newActiveNode(t, o), newProcess(t, o)
		active.write(1)
		active.Close()
		hung := false
		standby.store.set(func(method, key string) fault {
			if key == logKey(active.Durable().Number) && !hung {
				hung = true
				return fault{delay: time.Hour}
			}
			return healthy(method, key)
		})
		began := time.Now()
		require.NoError(t, standby.takeOver(t.Context()))
		require.Less(t, time.Since(began), 8*time.Second)
	})
}

// slowLink needs a minute for each pack.
type slowLink struct{ Store }

func (s slowLink) transfer(ctx context.Context, key string, progress func()) error {
	for i := 0; i < 600 && strings.HasPrefix(key, packPrefix) && loop.Sleep(ctx, 100*time.Millisecond); i++ {
		progress()
	}
	return ctx.Err()
}

func (s slowLink) Get(ctx context.Context, key string, progress func()) ([]byte, string, error) {
	if err := s.transfer(ctx, key, progress); err != nil {
		return nil, "", err
	}
	return s.Store.Get(ctx, key, progress)
}

func (s slowLink) Put(ctx context.Context, key string, data []byte, ifVersion string) (string, error) {
	if err := s.transfer(ctx, key, func() {}); err != nil {
		return "", err
	}
	return s.Store.Put(ctx, key, data, ifVersion)
}

func TestPacksPassASlowLink(t *testing.T) {
	for slow, name := range []string{"collection", "cold start"} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(t *testing.T, o *objects) {
				ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
				defer cancel()
				active, successor := newProcess(t, o), newProcess(t, o)
				b := []*process{active, successor}[slow].follower.bucket
				b.store = slowLink{b.store}
				require.NoError(t, active.takeOver(ctx))
				require.NoError(t, active.WaitDurable(active.add(objectBytes), nil))
				require.NoError(t, active.collect(ctx, 0))
				active.Close()
				require.NoError(t, successor.takeOver(ctx))
				require.Len(t, successor.entries, 1)
			})
		})
	}
}

func TestEachMissingPermissionStopsTheStart(t *testing.T) {
	for left, rejected := 0, true; rejected; left++ {
		simulate(t, func(t *testing.T, o *objects) {
			store, requests := o.connect(), 0
			rejected = false
			store.set(func(method, key string) fault {
				if requests++; requests != left+1 {
					return healthy(method, key)
				}
				rejected = true
				return fault{rejection: ErrRejected}
			})
			_, err := Open(t.Context(), store, NewMetrics(nil), quiet)
			if rejected {
				require.ErrorIs(t, err, ErrRejected, "request %d", left+1)
				return
			}
			require.NoError(t, err)
			require.Len(t, store.takeCount(), 4, "the probe uses every method")
		})
	}
}
