package main

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/windowstext"
	"penstock/node/access"
)

func savedFile(t *testing.T, content []byte) string {
	path := filepath.Join(t.TempDir(), "saved")
	require.NoError(t, os.WriteFile(path, content, 0o600))
	return path
}

func TestChannelsAndVariablesMayBeSavedOnWindows(t *testing.T) {
	variables := windowstext.Forms("CITY=Zürich\n")

	for encoding, saved := range windowstext.Forms("channels:\n  - {name: c, semantics: at-least-once, order: none, type: $(CITY)}\n") {
		a := &app{variables: variableFlags{files: []string{savedFile(t, variables[encoding])}}}
		require.NoError(t, a.variables.load(), encoding)

		declared, err := a.readChannelFiles([]string{savedFile(t, saved)})
		require.NoError(t, err, encoding)
		require.Equal(t, "Zürich", declared[0].Type, encoding)
	}
}

func TestATokenMayBeSavedOnWindows(t *testing.T) {
	want := access.NewToken()
	hash, err := access.Hash(want)
	require.NoError(t, err)

	for encoding, saved := range windowstext.Forms(want + " \n") {
		token, err := (&app{tokenFile: savedFile(t, saved)}).token()
		require.NoError(t, err, encoding)
		require.Equal(t, want, token, encoding)

		code, out, errs := cli(t, newFake(t, nil), string(saved), "token", "hash")
		require.Zero(t, code, errs)
		require.Equal(t, hash+"\n", out, encoding)
	}
}

func TestATokenFileFromWindowsCanBeEdited(t *testing.T) {
	hash, err := access.Hash(access.NewToken())
	require.NoError(t, err)

	for encoding, saved := range windowstext.Forms("tokens:\n  - {name: first, hash: '" + hash + "', allow: [admin]} # für Jörg\n") {
		path := savedFile(t, saved)
		code, _, errs := cli(t, newFake(t, nil), "", "token", "new", "second", "--allow", "viewer", "--write", path+".token", "--add", path)
		require.Zero(t, code, errs)

		f, err := readTokenFile(path)
		require.NoError(t, err, encoding)
		require.Len(t, f.Tokens, 2, encoding)
		require.Contains(t, string(f.Text), "# für Jörg\r\n", encoding)
	}
}
