package loop

import "syscall"

// yieldProcessor lets other threads and processes run. The raw call keeps Go's scheduler from starting a thread to replace ours.
func yieldProcessor() { _, _, _ = syscall.RawSyscall(syscall.SYS_SCHED_YIELD, 0, 0, 0) }
