// Package compose tests Dockerfile, Makefile and docker-compose.yml. If a container engine is available, it also
// runs the three containers, kills one and disconnects one. No acknowledged event may be lost.
//
// The tests touch only their own image, project, networks and volumes. These are named after the run, and removed
// at its end. The tests connect only to published ports on loopback. The package has no product code.
package compose
