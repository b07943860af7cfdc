//go:build !linux

package pluginhost

import (
	"os"
	"syscall"
)

// Other systems are for development. There max_memory is not enforced, and a plugin survives a killed node.

func processAttributes() *syscall.SysProcAttr { return nil }
func killGroup(p *os.Process) error           { return p.Kill() }
func yieldToNode(int)                         {}
func residentBytes(int) int64                 { return 0 }
