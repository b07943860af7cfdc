//go:build !linux

package vfs

import (
	"errors"
	"os"
)

func datasync(f *os.File) error { return f.Sync() }

func dropCache(*os.File) error { return nil }

func writeOut(*os.File, int64, int64) error { return nil }

func setDirect(*os.File, bool) error { return errors.ErrUnsupported }
