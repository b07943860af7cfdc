package kubernetes

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/fstest"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/internal/tool/drill"
)

// scripted opens a release whose helm and kubectl are a shell script. calls returns their command lines after Open.
func scripted(t *testing.T, script string) (r *Release, calls func() string) {
	dir := t.TempDir()
	log := filepath.Join(dir, "calls")
	script = "#!/bin/sh\ncase $1 in config|template) echo staging; exit;; esac\necho \"$*\" >>" + log + "\n" + script
	for _, tool := range []string{"helm", "kubectl"} {
		require.NoError(t, os.WriteFile(filepath.Join(dir, tool), []byte(script), 0o700))
	}
	t.Setenv("PATH", dir+":"+os.Getenv("PATH"))
	r, err := Open(t.Context(), Config{Chart: fstest.MapFS{}, Namespace: "new", Wait: time.Minute})
	require.NoError(t, err)
	t.Cleanup(r.Close)
	return r, func() string {
		text, err := os.ReadFile(log)
		require.NoError(t, err)
		return string(text)
	}
}

func TestAnExistingNamespaceIsLeftAlone(t *testing.T) {
	r, calls := scripted(t, "echo AlreadyExists >&2; exit 1")
	report := drill.Run(t.Context(), r, drill.Config{Domain: "example", Wait: time.Minute, Progress: func(string) {}})
	require.Equal(t, drill.NotProven, report.Status)
	require.Regexp(t, "a new namespace.*AlreadyExists", report.Steps[0].Detail)
	require.Error(t, r.Remove(t.Context()))
	require.Equal(t, "create --context=staging --namespace=new namespace new\n", calls())
}

func TestEveryCommandNamesTheContextAndTheNamespace(t *testing.T) {
	r, calls := scripted(t, "")
	require.NoError(t, r.Install(t.Context(), drill.Secrets{}))
	require.NoError(t, r.Test(t.Context()))
	require.NoError(t, r.Wipe(t.Context(), "drill-0"))
	require.NoError(t, r.Maintenance(t.Context(), true))
	require.NoError(t, r.Exec(t.Context(), "drill-0", nil, "version"))
	require.NoError(t, r.Remove(t.Context()))
	for line := range strings.Lines(calls()) {
		flags, _, _ := strings.Cut(line, " -- ")
		require.Contains(t, flags, "-context=staging --namespace=new")
	}
}

func TestATunnelIsKeptUntilItOrItsPodEnds(t *testing.T) {
	r, _ := scripted(t, `[ $1 = port-forward ] || exit 0
		[ -e $0.tried ] || { touch $0.tried; echo pod is not running >&2; exit 1; }
		echo "Forwarding from 127.0.0.1:$$ -> 7070"; exec sleep 600`)

	_, err := r.Address(t.Context(), "drill-0")
	require.ErrorContains(t, err, "pod is not running")

	address := func() string {
		a, err := r.Address(t.Context(), "drill-0")
		require.NoError(t, err)
		return a
	}
	first := address()
	require.Equal(t, first, address())

	require.NoError(t, r.Restart(t.Context(), "drill-0"))
	second := address()
	require.NotEqual(t, first, second)

	r.Abandon("drill-0", first)
	require.Equal(t, second, address(), "a late report about the old tunnel")
	r.Abandon("drill-0", second)
	require.NotEqual(t, second, address())
}
