package main

import (
	"io/fs"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var channelFile = regexp.MustCompile("(?ms)^```yaml\n(channels:\n.*?)^```$")

func TestEveryChannelFileInTheGuidesIsValid(t *testing.T) {
	guides, found := os.DirFS("../../docs/guides"), 0
	require.NoError(t, fs.WalkDir(guides, ".", func(page string, _ fs.DirEntry, err error) error {
		text, _ := fs.ReadFile(guides, page) // a directory has none
		for _, m := range channelFile.FindAllStringSubmatch(string(text), -1) {
			found++
			_, err := (&app{stdin: strings.NewReader(m[1])}).readChannels("-")
			assert.NoError(t, err, page)
		}
		return err
	}))
	require.NotZero(t, found)
}
