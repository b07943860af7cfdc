package e2e

import (
	"fmt"
	"net/http"
	"os"
	"regexp"
	"strconv"
	"strings"

	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/systems"
)

// memory returns the bytes that a test compares with a bound on memory. Resident memory depends on when the garbage
// collector gets to run, so only the full form, which has the machine to itself, uses it. The short form uses the live heap.
func (p *process) memory() int64 {
	p.g.t.Helper()
	if systems.Full() {
		_, anon, _ := p.memoryOf()
		return anon
	}
	return p.liveHeap()
}

var heapAlloc = regexp.MustCompile(`(?m)^# HeapAlloc = (\d+)$`)

// liveHeap makes the node collect its garbage, and returns the bytes that remain. It needs the option Profiles.
func (p *process) liveHeap() int64 {
	t := p.g.t
	t.Helper()
	req, err := http.NewRequest(http.MethodGet, "http://"+p.Debug+"/debug/pprof/heap?gc=1&debug=1", nil)
	require.NoError(t, err)
	if p.g.cluster.Token != "" {
		req.Header.Set("Authorization", "Bearer "+p.g.cluster.Token)
	}

	// The first collection only retires the contents of each sync.Pool.
	roundTrip(t, req)
	status, profile := roundTrip(t, req)
	require.Equal(t, http.StatusOK, status, profile)

	found := heapAlloc.FindStringSubmatch(profile)
	require.NotNil(t, found, "the heap profile has no HeapAlloc")
	bytes, err := strconv.ParseInt(found[1], 10, 64)
	require.NoError(t, err)
	return bytes
}

// allocated returns all bytes that the node has allocated since its start, whether or not it still uses them.
func (p *process) allocated() int64 {
	p.g.t.Helper()
	bytes := p.metric("go_memstats_alloc_bytes_total")
	require.Positive(p.g.t, bytes)
	return int64(bytes)
}

// memoryOf returns a process's resident memory, the anonymous part of it, and its peak.
func (p *process) memoryOf() (rss, anon, peak int64) {
	p.g.t.Helper()
	pid := p.Pid()
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	require.NoError(p.g.t, err)
	for line := range strings.SplitSeq(string(b), "\n") {
		f := strings.Fields(line)
		if len(f) < 2 {
			continue
		}
		n, _ := strconv.ParseInt(f[1], 10, 64)
		switch f[0] {
		case "VmRSS:":
			rss = n << 10
		case "RssAnon:":
			anon = n << 10
		case "VmHWM:":
			peak = n << 10
		}
	}
	return rss, anon, peak
}
