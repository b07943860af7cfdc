package accesslog

import (
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"
)

func TestAFloodOfRecordsWritesFewLinesAndHidesNoOtherSource(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var out strings.Builder
		l := New(slog.New(slog.NewTextHandler(&out, nil)), prometheus.NewRegistry())
		for i := range 1000 {
			l.Add(Record{Kind: FailedLogin, Remote: fmt.Sprint(i), Detail: strings.Repeat("x", 1<<16)})
			l.Add(Record{Kind: Search, Actor: "eve", Channel: "a"})
		}
		require.Equal(t, 2*sourceBurst, strings.Count(out.String(), "\n"))
		require.Less(t, out.Len(), 2*sourceBurst<<10)

		out.Reset()
		l.Add(Record{Kind: Search, Actor: "eve", Channel: "b"})
		l.Add(Record{Kind: Login, Actor: "ada"})
		require.Equal(t, 2, strings.Count(out.String(), "suppressed=0\n"))
		time.Sleep(10 * time.Second)
		l.Add(Record{Kind: FailedLogin})
		require.Contains(t, out.String(), fmt.Sprint("suppressed=", 1000-sourceBurst))

		out.Reset()
		for i := range 2 * maxSources {
			l.Add(Record{Kind: Search, Actor: fmt.Sprint("anonymous@", i)})
		}
		require.LessOrEqual(t, strings.Count(out.String(), "\n"), nodeBurst, "many sources together have a limit too")
	})
}

func TestCancellationsInManyChannelsHideNoLogin(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var out strings.Builder
		l := New(slog.New(slog.NewTextHandler(&out, nil)), prometheus.NewRegistry())
		for i := range 2 * nodeBurst {
			l.Add(Record{Kind: Cancel, Actor: "shop", Channel: fmt.Sprint(i)})
		}
		require.Equal(t, nodeBurst, strings.Count(out.String(), "\n"))

		l.Add(Record{Kind: Login, Actor: "ada"})
		require.Contains(t, out.String(), "actor=ada")
	})
}
