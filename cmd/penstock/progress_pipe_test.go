package main

import (
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// The program at the other end, such as grep or less, prints on the terminal that would show the progress.
func TestAListShowsNoProgressWhileItWritesToAPipe(t *testing.T) {
	reader, pipe, err := os.Pipe()
	require.NoError(t, err)
	defer reader.Close()
	defer pipe.Close()

	f, _ := pagedLetters(t, threeLetters)
	for _, command := range []string{"dlq list", "dlq export"} {
		var stderr screen
		a := &app{stdout: pipe, stderr: &stderr}
		require.Zero(t, a.run(t.Context(), append(strings.Fields(command), "--addr", f.URL)))
		require.Empty(t, stderr.String(), command)
	}
}
