// Package kafkatest starts Apache Kafka for tests. A start costs several seconds, so most tests share one broker.
package kafkatest

import (
	"crypto/ecdsa"
	"crypto/rand"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"penstock/connect/internal/suite"
)

// The superuser of the listeners with SASL. Clients without SASL are superusers too.
const (
	User     = "app"
	Password = "hunter2"
)

// Options describes a cluster.
type Options struct {
	// Brokers defaults to 1. The first one is also the only controller, and holds the internal topics.
	Brokers int
	// Settings are further lines of each broker's properties.
	Settings []string

	// Proxy puts a proxy in front of the first broker's SASL listener.
	Proxy bool
}

// Cluster is a running cluster. The addresses are those of its first broker.
type Cluster struct {
	Addr      string // plain text
	SASLAddr  string // PLAIN, SCRAM and OAUTHBEARER
	TLSAddr   string // PLAIN and SCRAM, over mutual TLS
	Cert, Key string // PEM, for CA, server and client
	Proxy     *suite.Proxy
	Brokers   []*Broker

	jars, dir string
	tokenKey  *ecdsa.PrivateKey
}

// Broker is one process, which a test can crash and start again.
type Broker struct {
	cluster *Cluster
	dir     string
	starts  int
	cmd     *exec.Cmd
}

// Start starts a cluster that lives until the test ends.
func Start(t testing.TB, o Options) *Cluster {
	c := &Cluster{dir: t.TempDir()}
	t.Cleanup(func() {
		c.stop()
		for _, b := range c.Brokers {
			if log := b.log(); t.Failed() {
				t.Logf("output of Kafka:\n%s", log[max(0, len(log)-2500):])
			}
		}
	})

	c.start(t, o)
	return c
}

var shared struct {
	once    sync.Once
	cluster Cluster
	ready   bool
}

// Shared returns the broker for all tests of a package, whose TestMain must call StopShared. Tests must not stop it.
func Shared(t testing.TB) *Cluster {
	shared.once.Do(func() {
		var err error
		shared.cluster.dir, err = os.MkdirTemp("", "kafkatest")
		require.NoError(t, err)

		// The long session timeout keeps the broker from being fenced on a busy machine.
		shared.cluster.start(t, Options{Settings: []string{"broker.session.timeout.ms=60000"}})
		shared.ready = true
	})

	require.True(t, shared.ready, "the shared broker did not start")
	return &shared.cluster
}

// StopShared ends the shared broker, if there is one.
func StopShared() {
	shared.cluster.stop()
	_ = os.RemoveAll(shared.cluster.dir)
}

func (c *Cluster) start(t testing.TB, o Options) {
	c.jars = filepath.Join(suite.Installed(t, "kafka"), "*")
	c.Cert, c.Key = suite.Certificate(t, "kafka")
	require.NoError(t, os.WriteFile(filepath.Join(c.dir, "key.pem"), []byte(c.Key+c.Cert), 0o600))
	require.NoError(t, os.WriteFile(filepath.Join(c.dir, "ca.pem"), []byte(c.Cert), 0o600))

	controller, id := suite.FreeAddr(t), rand.Text()[:21]+"A" // 16 bytes in Base64
	for n := range max(o.Brokers, 1) {
		b := &Broker{cluster: c, dir: filepath.Join(c.dir, strconv.Itoa(n))}
		c.Brokers = append(c.Brokers, b)

		own := fmt.Sprintf("process.roles=broker\nlisteners=PLAINTEXT://%s", suite.FreeAddr(t))
		if n == 0 {
			own = c.firstBroker(t, controller, o.Proxy)
		}
		properties := fmt.Sprintf("node.id=%d\nlog.dirs=%s\ncontroller.quorum.voters=0@%s\n%s\n%s\n%s\n",
			n, b.DataDir(), controller, own, commonSettings, strings.Join(o.Settings, "\n"))

		require.NoError(t, os.MkdirAll(b.dir, 0o700))
		require.NoError(t, os.WriteFile(b.properties(), []byte(properties), 0o600))

		out, err := c.Java("kafka.tools.StorageTool", "format", "-t", id, "-c", b.properties()).CombinedOutput()
		require.NoError(t, err, "%s", out)
		b.launch(t)
	}

	for _, b := range c.Brokers {
		b.await(t)
	}
}

// commonSettings keeps the internal topics small, and makes compaction and timeouts take effect within a second.
const commonSettings = `controller.listener.names=CONTROLLER
listener.security.protocol.map=CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,SASL:SASL_PLAINTEXT,TLS:SASL_SSL
authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
super.users=User:ANONYMOUS;User:` + User + `
auto.create.topics.enable=false
offsets.topic.replication.factor=1
offsets.topic.num.partitions=1
transaction.state.log.replication.factor=1
transaction.state.log.min.isr=1
transaction.state.log.num.partitions=1
transaction.abort.timed.out.transaction.cleanup.interval.ms=500
log.cleaner.dedupe.buffer.size=4194304
log.cleaner.backoff.ms=500
log.initial.task.delay.ms=500
log.retention.check.interval.ms=500
log.index.size.max.bytes=65536
quota.window.num=2
broker.heartbeat.interval.ms=500
broker.session.timeout.ms=4000`

// firstBroker allocates the cluster's addresses and returns the properties that are specific to its first broker.
func (c *Cluster) firstBroker(t testing.TB, controller string, proxy bool) string {
	sasl := suite.FreeAddr(t)
	c.Addr = suite.FreeAddr(t)
	c.SASLAddr = sasl
	c.TLSAddr = suite.FreeAddr(t)
	if proxy {
		c.Proxy = suite.NewProxy(t, sasl)
		c.SASLAddr = c.Proxy.Addr
	}

	const module = "listener.name.%s.%s.sasl.jaas.config=org.apache.kafka.common.security.%s required %s;"
	lines := []string{
		"process.roles=broker,controller",
		fmt.Sprintf("listeners=PLAINTEXT://%s,SASL://%s,TLS://%s,CONTROLLER://%s", c.Addr, sasl, c.TLSAddr, controller),
		fmt.Sprintf("advertised.listeners=PLAINTEXT://%s,SASL://%s,TLS://%s", c.Addr, c.SASLAddr, c.TLSAddr),
		"sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-256,SCRAM-SHA-512", "listener.name.tls.ssl.client.auth=required",
		"ssl.keystore.type=PEM", "ssl.keystore.location=" + filepath.Join(c.dir, "key.pem"),
		"ssl.truststore.type=PEM", "ssl.truststore.location=" + filepath.Join(c.dir, "ca.pem"),
	}
	for _, listener := range []string{"sasl", "tls"} {
		lines = append(lines, fmt.Sprintf(module, listener, "plain", "plain.PlainLoginModule", fmt.Sprintf("user_%s=%q", User, Password)),
			fmt.Sprintf(module, listener, "scram-sha-256", "scram.ScramLoginModule", ""),
			fmt.Sprintf(module, listener, "scram-sha-512", "scram.ScramLoginModule", ""))
	}

	return strings.Join(append(lines, c.oauthSettings(t)...), "\n")
}

func (c *Cluster) stop() {
	for _, b := range c.Brokers {
		b.Stop()
	}
}

// javaFlags reduces the JVM's startup cost.
var javaFlags = []string{
	"-Xmx512m", "-Xms128m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-XX:-UsePerfData",
	"-XX:+UnlockDiagnosticVMOptions", "-XX:-BytecodeVerificationRemote",
	"-Dorg.slf4j.simpleLogger.defaultLogLevel=warn", "-Dorg.slf4j.simpleLogger.log.kafka.server.KafkaRaftServer=info",
}

// Java returns a command that runs a class or source file with Kafka's jars on the class path.
func (c *Cluster) Java(args ...string) *exec.Cmd {
	cmd := exec.Command("java", slices.Concat(javaFlags, []string{"-Dorg.apache.kafka.sasl.oauthbearer.allowed.urls=" + c.keysURL(), "-cp", c.jars}, args)...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	return cmd
}

// DataDir has all the state of the broker, and of its controller.
func (b *Broker) DataDir() string { return filepath.Join(b.dir, "data") }

func (b *Broker) properties() string { return filepath.Join(b.dir, "properties") }

func (b *Broker) log() string {
	text, _ := os.ReadFile(filepath.Join(b.dir, "log"))
	return string(text)
}

// Start restarts a stopped broker and waits until it is serving.
func (b *Broker) Start(t testing.TB) {
	b.launch(t)
	b.await(t)
}

func (b *Broker) launch(t testing.TB) {
	log, err := os.OpenFile(filepath.Join(b.dir, "log"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	require.NoError(t, err)
	defer log.Close()

	cmd := b.cluster.Java("kafka.Kafka", b.properties())
	cmd.Stdout, cmd.Stderr = log, log
	require.NoError(t, cmd.Start())

	b.cmd = cmd
	b.starts++
}

// await waits for the broker to start. Its timeout is longer than that of suite.Eventually, because a JVM starts very
// slowly on a busy machine.
func (b *Broker) await(t testing.TB) {
	for deadline := time.Now().Add(4 * time.Minute); ; time.Sleep(100 * time.Millisecond) {
		log := b.log()
		if strings.Count(log, "Kafka Server started") >= b.starts {
			return
		}
		if time.Now().After(deadline) {
			t.Fatalf("Kafka does not start:\n%s", log[max(0, len(log)-2500):])
		}
	}
}

// Stop crashes the broker if it runs.
func (b *Broker) Stop() {
	if b.cmd != nil {
		_ = b.cmd.Process.Kill()
		_ = b.cmd.Wait()
		b.cmd = nil
	}
}
