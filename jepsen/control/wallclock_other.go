//go:build linux && !amd64

package control

import (
	"fmt"
	"io/fs"
	"time"
)

const haveWallClocks = false

var errMachine = fmt.Errorf("%w: only that of x86-64 can be replaced", ErrNoWallClock)

func giveClock(int, fs.FileInfo, time.Duration) (int64, error) { return 0, errMachine }

func pokeOffset(int, int64, time.Duration, time.Duration) error { return errMachine }
