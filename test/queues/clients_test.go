package queues

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/config"
	"github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"
	"github.com/stretchr/testify/require"

	"penstock/internal/testkit/launch"
	"penstock/internal/testkit/systems"
	"penstock/internal/testkit/wait"
)

func TestTheGoSDKSendsReceivesAndDeletesAtThreeNodes(t *testing.T) {
	c, ctx := startCluster(t), t.Context()
	for _, setting := range c.env(0) {
		name, value, _ := strings.Cut(setting, "=")
		t.Setenv(name, value)
	}

	at := func(node int) *sqs.Client {
		cfg, err := config.LoadDefaultConfig(ctx, config.WithBaseEndpoint("https://"+c.sqs[node]))
		require.NoError(t, err)
		return sqs.NewFromConfig(cfg)
	}

	_, err := at(0).GetQueueUrl(ctx, &sqs.GetQueueUrlInput{QueueName: new("jobs")})
	require.ErrorAs(t, err, new(*types.QueueDoesNotExist))
	made, err := at(0).CreateQueue(ctx, &sqs.CreateQueueInput{QueueName: new("jobs")})
	require.NoError(t, err)

	attributes := map[string]types.MessageAttributeValue{"A.b": {DataType: new("Binary"), BinaryValue: []byte{0, 255}}}
	sent, err := at(1).SendMessage(ctx, &sqs.SendMessageInput{QueueUrl: made.QueueUrl, MessageBody: new("grüß\r\n"), MessageAttributes: attributes})
	require.NoError(t, err)

	got, err := at(2).ReceiveMessage(ctx, &sqs.ReceiveMessageInput{QueueUrl: made.QueueUrl, MessageAttributeNames: []string{"All"}, WaitTimeSeconds: 20})
	require.NoError(t, err)
	require.Len(t, got.Messages, 1)
	m := got.Messages[0]
	require.Equal(t, *sent.MessageId, *m.MessageId)
	require.Equal(t, "grüß\r\n", *m.Body)
	require.Equal(t, attributes, m.MessageAttributes)

	_, err = at(0).DeleteMessage(ctx, &sqs.DeleteMessageInput{QueueUrl: made.QueueUrl, ReceiptHandle: m.ReceiptHandle})
	require.NoError(t, err)
	require.EqualValues(t, 1, c.ledger("jobs").Delivered)
}

// servers is where "make queue-deps" and "make all-deps" install the clients.
const servers = "../../bin/servers/"

// Each program gets the name of its queue, checks its own responses, and acknowledges at least one message.
func TestClientsOfSQSWork(t *testing.T) {
	systems.Only(t)
	c, node := startCluster(t), 0

	for name, command := range map[string][]string{
		"boto3-json":  {servers + "boto3/bin/python", "testdata/sdk.py"},
		"boto3-query": {"/usr/bin/python3", "testdata/sdk.py"},
		"cli-json":    {"bash", "testdata/cli.sh", servers + "awscli/bin/aws"},
		"cli-query":   {"bash", "testdata/cli.sh", "/usr/bin/aws"},
		"javascript":  {"env", "NODE_PATH=" + servers + "sqs-js/node_modules", "node", "testdata/sdk.cjs"},
		"java":        {"java", "-XX:TieredStopAtLevel=1", "-cp", servers + "sqs-java/*", "testdata/Sdk.java"},
		"symfony":     {"/usr/bin/php", "testdata/messenger.php"},
	} {
		node = (node + 1) % len(c.Nodes)
		t.Run(name, func(t *testing.T) {
			if !strings.HasPrefix(name, "boto3") {
				systems.OnlyInAll(t)
			}
			run(t, c.env(node), command[0], append(command[1:], name)...)
			row := c.ledger(name)
			require.Positive(t, row.Delivered, "%+v", row)
			require.Zero(t, row.Pending, "%+v", row)
		})
	}

	t.Run("gocloud", func(t *testing.T) {
		systems.OnlyInAll(t)
		out := run(t, c.env(1), servers+"gocloud/suite", "-test.v", "-test.run", "TestConformanceSQSTopic")
		require.GreaterOrEqual(t, strings.Count(out, "--- PASS"), 13, out)
	})

	t.Run("celery", c.celery)
}

// celery runs the program of the SQS reference. This version takes no other CA, so it speaks plain text.
func (c *cluster) celery(t *testing.T) {
	systems.OnlyInAll(t)
	dir := t.TempDir()
	tasks := strings.Replace(firstPythonBlock(t, "reference/sqs.md"), "127.0.0.1:7075", c.sqs[2], 1)
	require.NoError(t, os.WriteFile(filepath.Join(dir, "tasks.py"), []byte(tasks), 0o600))
	env, log := append(c.env(2), "PYTHONPATH="+dir), filepath.Join(dir, "log")
	run(t, env, "/usr/bin/python3", "-c", `import tasks; [tasks.greet.delay(n) for n in range(3)]`)
	cmd := exec.Command("/usr/bin/python3", "-m", "celery", "--app", "tasks", "worker", "--pool", "solo")
	cmd.Env = append(os.Environ(), env...)
	worker, err := launch.Start(cmd, log)
	require.NoError(t, err)
	defer worker.Kill()
	for end := time.Now().Add(time.Minute); c.ledger("celery").Delivered < 3 && !worker.Ended() && time.Now().Before(end); {
		time.Sleep(200 * time.Millisecond)
	}
	out, _ := os.ReadFile(log)
	require.Equal(t, 3, strings.Count(string(out), "hello"), "%s", out)
	require.EqualValues(t, 3, c.ledger("celery").Delivered, "%s", out)
}

// killOnce is a module that kills the process of Celery's pool when it starts its first task, as the OOM killer might.
const killOnce = `
import os, signal
from celery.signals import task_prerun

@task_prerun.connect
def kill(**_):
    if not os.path.exists("killed"):
        open("killed", "w").close()
        os.kill(os.getpid(), signal.SIGKILL)
`

func TestACeleryTaskRunsAgainAfterItsProcessIsKilled(t *testing.T) {
	systems.Only(t)
	systems.OnlyInAll(t)
	c, dir := startCluster(t), t.TempDir()
	tasks := strings.Replace(firstPythonBlock(t, "reference/sqs.md"), "127.0.0.1:7075", c.sqs[0], 1)
	require.NoError(t, os.WriteFile(filepath.Join(dir, "tasks.py"), []byte(tasks), 0o600))
	require.NoError(t, os.WriteFile(filepath.Join(dir, "kill_once.py"), []byte(killOnce), 0o600))
	env, log := append(c.env(0), "PYTHONPATH="+dir), filepath.Join(dir, "log")
	run(t, env, "/usr/bin/python3", "-c", `import tasks; tasks.greet.delay("world")`)

	cmd := exec.Command("/usr/bin/python3", "-m", "celery", "--app", "tasks", "worker", "--concurrency", "1", "--include", "kill_once")
	cmd.Dir, cmd.Env = dir, append(os.Environ(), env...)
	worker, err := launch.Start(cmd, log)
	require.NoError(t, err)
	defer worker.Kill()

	wait.For(t, "the task runs to its end, and is deleted", func() error {
		out, _ := os.ReadFile(log)
		if row := c.ledger("celery"); !strings.Contains(string(out), "hello") || row.Pending > 0 {
			return fmt.Errorf("the ledger has %+v, and Celery logged:\n%s", row, out)
		}
		return nil
	})
	require.FileExists(t, filepath.Join(dir, "killed"))
}

func firstPythonBlock(t *testing.T, page string) string {
	text, err := os.ReadFile("../../docs/" + page)
	require.NoError(t, err)
	return regexp.MustCompile("(?s)```python\n(.*?)```").FindStringSubmatch(string(text))[1]
}

func TestTheGuideShowsTheWorkerThatTheTestsRun(t *testing.T) {
	worker, err := os.ReadFile("../../examples/workers/worker.py")
	require.NoError(t, err)
	require.Equal(t, string(worker), firstPythonBlock(t, "guides/queues.md"))
}
