// Command kumo runs the AWS emulator kumo on a free loopback port, and prints its URL. The tests of the SQS connector
// use it. kumo's own command takes minutes longer to build, because it includes clients for dozens of services.
package main

import (
	"fmt"

	"github.com/sivchari/kumo"
)

func main() {
	fmt.Println(kumo.NewServer().URL)
	select {}
}
