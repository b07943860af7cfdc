package bubble

import (
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestARequestWaitsInVirtualTime(t *testing.T) {
	Test(t, func(t *testing.T) {
		s := Server(t, http.HandlerFunc(func(http.ResponseWriter, *http.Request) { time.Sleep(24 * time.Hour) }))
		began := time.Now()
		response, err := Client(t).Get(s.URL)
		require.NoError(t, err)
		require.NoError(t, response.Body.Close())
		require.Equal(t, 24*time.Hour, time.Since(began).Round(time.Second))
	})
}

func TestOnlyABlockedGoroutineOfTheSameBubbleIsALeak(t *testing.T) {
	outside := make(chan struct{})
	defer close(outside)
	go func() { <-outside }()
	Test(t, func(t *testing.T) {
		require.Empty(t, leaked())
		go func() { <-t.Context().Done() }()
		synctest.Wait()
		require.Len(t, leaked(), 1)
	})
}
