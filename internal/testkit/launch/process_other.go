//go:build !linux

package launch

import "syscall"

// DiesWithParent returns no attributes, because only Linux can kill a process when its parent ends.
func DiesWithParent() *syscall.SysProcAttr { return nil }
