package ingest

import (
	"bytes"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestBodiesInUseNeverShareABuffer(t *testing.T) {
	for _, size := range []int{1, bodyClassBytes - 1, bodyClassBytes, bodyClassBytes + 1, largeBody + 1, maxPooledBody, maxPooledBody + 1} {
		var inUse [][]byte
		fill := func(b []byte) []byte { return append(b, bytes.Repeat([]byte{byte(len(inUse))}, cap(b)-len(b))...) }

		for range 3 {
			var finished, p pooledBody
			finished.grow(nil, size)
			finished.release()
			finished.release()
			for range 2 { // a compressed body and its content
				b := fill(p.grow(fill(p.grow(nil, size-1)), size))
				inUse = append(inUse, b)
			}
		}

		for i, b := range inUse {
			require.Equal(t, size, bytes.Count(b, []byte{byte(i)}), "body %d", i)
		}
	}
}
