package spec

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestRetryWindowCoversRetriesAndScheduledReplays(t *testing.T) {
	backoff := Backoff{Max: Duration(45 * time.Second)}
	for want, retry := range map[time.Duration]Retry{
		66 * time.Minute:   {TTL: Duration(time.Hour), Backoff: backoff},
		8 * time.Minute:    {TTL: Duration(time.Hour), MaxAttempts: 3, Backoff: backoff},
		105 * time.Minute:  {MaxAttempts: 100, Backoff: backoff},
		maxKeep.Duration(): {MaxAttempts: maxAttempts, Backoff: Backoff{Max: maxRetryTime}},
	} {
		e := Emitter{Retry: retry, DeadLetter: DeadLetter{MaxRetries: 5}, Webhook: &Webhook{Timeout: Duration(15 * time.Second)}}
		require.Equal(t, want, e.RetryWindow(time.Minute).Duration())
	}
}
