//go:build !linux

package launch

import "syscall"

// diesWithParent does nothing, because only Linux offers it. Package tests that just need ports still compile.
func diesWithParent() *syscall.SysProcAttr { return nil }
