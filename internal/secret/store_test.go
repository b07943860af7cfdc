package secret

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestOnlyAllowedRegularFilesAreRead(t *testing.T) {
	top := t.TempDir()
	t.Chdir(top)
	for name, text := range map[string]string{
		"token": "hush", "in-other/key": "hush", "in/gossip": "hush", "in/..v1/key": "value\n", "in/large": strings.Repeat("x", MaxBytes+1),
	} {
		require.NoError(t, os.MkdirAll(filepath.Dir(name), 0o700))
		require.NoError(t, os.WriteFile(name, []byte(text), 0o600))
	}
	for link, target := range map[string]string{
		"in/..data": "..v1", "in/key": "..data/key", // a Kubernetes secret volume
		"mount": "in", "in/relative": "../token", "in/absolute": top + "/token", "in/up": "..", "in/alias": "gossip",
	} {
		require.NoError(t, os.Symlink(target, link))
	}
	require.NoError(t, os.Link("in/gossip", "in/hard"))
	require.NoError(t, syscall.Mkfifo("in/fifo", 0o600))
	ref := func(name string) string { return "${file:" + top + "/" + name + "}" }
	s := NewStore(Policy{Dirs: []string{top + "/in", top + "/mount/", "/dev"}, Reserved: []string{ref("in/gossip")}})

	for _, allowed := range []string{ref("in/key"), ref("mount/key"), "${file:key}", "${file:./key}"} {
		value, err := s.Read(t.Context(), allowed)
		require.NoError(t, err)
		require.Equal(t, "value", value)
	}
	for want, refs := range map[string][]string{
		"emitters.secret_dirs": {ref("token"), ref("missing"), ref("in/../token"), ref("in-other/key"), "${file:../token}", "${file:../in/key}", "${file:/proc/self/environ}"},
		"escapes":              {ref("in/relative"), ref("in/absolute"), ref("in/up/token"), "${file:up/token}"},
		"own configuration":    {ref("in/gossip"), ref("in/./gossip"), ref("in/alias"), ref("in/hard"), ref("mount/gossip"), "${file:gossip}"},
		"not a regular file":   {ref("in/fifo"), ref("in"), "${file:/dev/zero}"},
		"larger than 65536":    {ref("in/large")},
	} {
		for _, ref := range refs {
			value, err := s.Read(t.Context(), ref)
			require.ErrorContains(t, err, want, ref)
			require.Empty(t, value)
		}
	}
}

func TestOnlyAllowedVariablesAreRead(t *testing.T) {
	s := NewStore(Policy{Env: []string{"HOOK_*", "EXACT"}, Reserved: []string{"${env:HOOK_GOSSIP}"}})
	for name, allowed := range map[string]bool{"HOOK_A": true, "EXACT": true, "EXACTLY": false, "HOME": false, "HOOK_GOSSIP": false} {
		t.Setenv(name, "value")
		_, err := s.Read(t.Context(), "${env:"+name+"}")
		require.Equal(t, allowed, err == nil, name)
	}
	s.SetPolicy(Policy{})
	_, err := s.Read(t.Context(), "${env:EXACT}")
	require.ErrorContains(t, err, "emitters.secret_env")
}

func TestReferencesDoNotMultiplyOrNest(t *testing.T) {
	t.Setenv("LARGE", strings.Repeat("x", MaxBytes))
	_, err := Resolve("${env:LARGE}${env:LARGE}")
	require.ErrorIs(t, err, errTooLarge)
	t.Setenv("NESTED", "${env:HOME}")
	value, err := Resolve("a ${env:NESTED}")
	require.NoError(t, err)
	require.Equal(t, "a ${env:HOME}", value)
}

func TestHangingReadsAreLimitedInTimeAndNumber(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := NewStore(Policy{})
		var started atomic.Int32

		for range 2 * maxReads {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			_, err := s.readWithContext(ctx, func() (string, error) {
				started.Add(1)
				<-t.Context().Done()
				return "", nil
			})
			cancel()
			require.ErrorIs(t, err, context.DeadlineExceeded)
		}

		require.EqualValues(t, maxReads, started.Load())
	})
}

func TestAChangedFileIsSeenWithinTheCacheTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		path := filepath.Join(dir, "key")
		s := NewStore(Policy{Dirs: []string{dir}})
		write := func(value string) { require.NoError(t, os.WriteFile(path, []byte(value), 0o600)) }
		read := func() string {
			value, _ := s.Read(t.Context(), "${file:"+path+"}")
			return value
		}

		require.Empty(t, read())
		write("first")
		require.Equal(t, "first", read(), "an error is not cached")

		write("second")
		time.Sleep(CacheTime - 1)
		require.Equal(t, "first", read(), "the file is not read again")
		time.Sleep(time.Nanosecond)
		require.Equal(t, "second", read())

		require.NoError(t, os.Remove(path))
		time.Sleep(CacheTime)
		require.Empty(t, read(), "a deleted secret is not used any longer")

		write("third")
		require.Equal(t, "third", read())
		s.SetPolicy(Policy{})
		require.Empty(t, read(), "a new policy applies at once")
	})
}

func TestASecretIsWhatItsAuthorSeesAndNeverEmpty(t *testing.T) {
	dir := t.TempDir()
	read := func(saved string) (string, error) {
		require.NoError(t, os.WriteFile(dir+"/key", []byte(saved), 0o600))
		return NewStore(Policy{Dirs: []string{dir}}).Read(t.Context(), "${file:key}")
	}

	for saved, want := range map[string]string{
		"\uFEFFpw\r\n":                   "pw",
		"\xFF\xFEp\x00w\x00\r\x00\n\x00": "pw",
		"\xFE\xFF\x00p\x00w":             "pw",
		"\xFF\x00\x80":                   "\xFF\x00\x80", // a binary key
	} {
		value, err := read(saved)
		require.NoError(t, err)
		require.Equal(t, want, value)
	}

	for _, saved := range []string{"", " \r\n", "\uFEFF\n", "\xFF\xFE\n\x00"} {
		_, err := read(saved)
		require.ErrorIs(t, err, errEmpty, "%q", saved)
	}

	t.Setenv("MARKED", "\uFEFFpw")
	value, err := Resolve("${env:MARKED}")
	require.NoError(t, err)
	require.Equal(t, "pw", value)

	t.Setenv("BLANK", "")
	_, err = Resolve("Bearer ${env:BLANK}")
	require.ErrorIs(t, err, errEmpty)
}
