package launch

import "syscall"

// DiesWithParent returns the attributes of a process that the kernel kills when this program ends.
func DiesWithParent() *syscall.SysProcAttr { return &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL} }
