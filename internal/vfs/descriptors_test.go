package vfs

import (
	"fmt"
	"io/fs"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
)

// crowded has a limited number of free descriptors. A KeepingFS that releases one of its own frees space for one more
// file.
type crowded struct {
	FS
	keeper *KeepingFS
	free   int
}

func (c *crowded) OpenFile(name string, flag int, perm fs.FileMode) (File, error) {
	c.keeper.mu.Lock()
	taken := descriptorsKept - len(c.keeper.kept)
	c.keeper.mu.Unlock()
	if taken <= -c.free {
		return nil, &fs.PathError{Op: "open", Path: name, Err: syscall.EMFILE}
	}
	c.free--
	return c.FS.OpenFile(name, flag, perm)
}

func TestFilesAreOpenedThoughAllDescriptorsAreTaken(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := &crowded{FS: OS}
		c.keeper = KeepDescriptors(c)
		defer c.keeper.Close()

		open := func(i int) error {
			f, err := c.keeper.OpenFile(filepath.Join(t.TempDir(), fmt.Sprint(i)), os.O_RDWR|os.O_CREATE, 0o600)
			if err == nil {
				err = f.Close()
			}
			return err
		}

		for i := range descriptorsKept {
			require.NoError(t, open(i))
		}

		err := open(descriptorsKept)
		require.True(t, NoDescriptor(err), "%v", err)
		require.True(t, IsNoSpace(err), "a caller that creates a file retries")
	})
}

func TestDialErrorForLackOfDescriptorsIsRecognized(t *testing.T) {
	err := &url.Error{Op: "Post", Err: &net.OpError{Op: "dial", Err: os.NewSyscallError("socket", syscall.EMFILE)}}
	require.True(t, NoDescriptor(err))
	require.False(t, NoDescriptor(syscall.ECONNREFUSED))
}
