package file

import (
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"penstock/emit/sink/sinktest"
	"penstock/internal/vfs/errfs"
	"penstock/internal/vfs/memfs"
)

func TestAReadOnlyDirectoryIsReportedWithTheSystemdSetting(t *testing.T) {
	fsys := errfs.Wrap(memfs.New(), nil)
	s := open(t, fsys)
	fsys.Set(func(errfs.Op) error { return syscall.EROFS })

	require.Contains(t, s.Deliver(t.Context(), sinktest.Batch(id, "1")).Reason, "ReadWritePaths=")

	_, err := Open(fsys, "/srv/archive", "n1")
	require.ErrorContains(t, err, "ReadWritePaths=")
}
