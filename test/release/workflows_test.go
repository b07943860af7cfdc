package release

import (
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"go.yaml.in/yaml/v4"

	"penstock/internal/testkit/systems"
)

type workflow struct {
	Permissions map[string]string
	Jobs        map[string]job
}

type job struct {
	Needs       names
	Outputs     map[string]string
	Permissions map[string]string
	Strategy    struct {
		Matrix struct{ Include []struct{ Target string } }
	}
	Steps []struct {
		ID   string
		Uses string
		Run  string
		With map[string]string
	}
}

// names is one name, or a list of them.
type names []string

func (n *names) UnmarshalYAML(value *yaml.Node) error {
	if value.Kind == yaml.ScalarNode {
		*n = names{value.Value}
		return nil
	}
	return value.Decode((*[]string)(n))
}

func readWorkflows(t *testing.T) map[string]workflow {
	paths, err := filepath.Glob(root + "/.github/workflows/*")
	require.NoError(t, err)
	require.NotEmpty(t, paths)
	all := map[string]workflow{}
	for _, path := range paths {
		var w workflow
		require.NoError(t, yaml.Unmarshal([]byte(read(t, path)), &w), path)
		all[filepath.Base(path)] = w
	}
	return all
}

// targets returns the make targets that the job calls. It fails the test if the job runs any other command.
func (j job) targets(t *testing.T) (targets []string) {
	for _, step := range j.Steps {
		switch step.Run {
		case "": // an action
		case "make ${{ matrix.target }}":
			for _, row := range j.Strategy.Matrix.Include {
				targets = append(targets, row.Target)
			}
		default:
			require.Regexp(t, `^make [a-z0-9-]+$`, step.Run, "no test can run a script in a workflow; move it into a make target")
			targets = append(targets, strings.TrimPrefix(step.Run, "make "))
		}
	}
	return targets
}

// targetsOfCI returns the first target of each step of .ci/run.
func targetsOfCI(t *testing.T) []string {
	return captures(`step make ([a-z0-9-]+)\s`, read(t, root+"/.ci/run"))
}

// targetsOfTests returns the targets that the tests below test/ pass to make.
func targetsOfTests(t *testing.T) (targets []string) {
	paths, err := filepath.Glob(root + "/test/*/*_test.go")
	require.NoError(t, err)
	for _, path := range paths {
		for _, arguments := range captures(`(?:\.make\(|"make",)(.*)`, read(t, path)) {
			targets = append(targets, captures(`"([a-z0-9-]+)"`, arguments)...)
		}
	}
	return targets
}

func captures(pattern, text string) (all []string) {
	for _, match := range regexp.MustCompile(pattern).FindAllStringSubmatch(text, -1) {
		all = append(all, match[1])
	}
	return all
}

func TestWorkflowsRunOnlyMakeTargetsThatTestsRun(t *testing.T) {
	tested := slices.Concat(targetsOfCI(t), targetsOfTests(t))
	for file, w := range readWorkflows(t) {
		for name, j := range w.Jobs {
			for _, target := range j.targets(t) {
				require.True(t, slices.Contains(tested, target), "%s, job %s: neither .ci/run nor a test runs make %s", file, name, target)
			}
		}
	}
}

func TestTheTestWorkflowHasEveryCheckOfCI(t *testing.T) {
	checks := slices.DeleteFunc(targetsOfCI(t), func(target string) bool { return strings.HasSuffix(target, "-deps") })
	require.ElementsMatch(t, checks, readWorkflows(t)["test.yml"].Jobs["test"].targets(t))
}

// Tests and builds run the code of many third parties.
func TestOnlyJobsThatPublishCanWrite(t *testing.T) {
	for file, w := range readWorkflows(t) {
		require.Equal(t, map[string]string{"contents": "read"}, w.Permissions, file)
		for name, j := range w.Jobs {
			if j.Permissions == nil {
				continue
			}
			require.Equal(t, "release.yml", file, "job %s has permissions of its own", name)
			for _, target := range j.targets(t) {
				require.True(t, strings.HasPrefix(target, "publish-"), "job %s has permissions of its own, and runs make %s", name, target)
			}
		}
	}
}

// before returns the jobs that must succeed before a job starts.
func (w workflow) before(name string) (all []string) {
	for _, needed := range w.Jobs[name].Needs {
		all = append(all, needed)
		all = append(all, w.before(needed)...)
	}
	return all
}

func TestNothingIsPublishedBeforeAllTestsAndBuildsHavePassed(t *testing.T) {
	release := readWorkflows(t)["release.yml"]
	var checks, publishers []string
	for name, j := range release.Jobs {
		if j.Permissions == nil {
			checks = append(checks, name)
		} else {
			publishers = append(publishers, name)
		}
	}

	require.Contains(t, checks, "test")
	require.NotEmpty(t, publishers)
	for _, name := range publishers {
		require.Subset(t, release.before(name), checks, "job %s", name)
	}
}

// Any job of a run can replace an artifact under its name, but the replacement gets another id.
func TestJobsThatPublishFetchTheReleaseByItsID(t *testing.T) {
	release := readWorkflows(t)["release.yml"]
	build := release.Jobs["build"]
	upload := build.Steps[len(build.Steps)-1]
	require.Equal(t, "${{ steps."+upload.ID+".outputs.artifact-id }}", build.Outputs["artifact-id"])

	downloads := 0
	for name, j := range release.Jobs {
		for _, step := range j.Steps {
			if !strings.HasPrefix(step.Uses, "actions/download-artifact@") {
				continue
			}
			downloads++
			require.Equal(t, "${{ needs.build.outputs.artifact-id }}", step.With["artifact-ids"], "job %s", name)
			require.Contains(t, j.Needs, "build", "job %s would get an empty id, and thus download every artifact", name)
		}
	}
	require.NotZero(t, downloads)
}

// The action that deploys the site finds it only by its name.
func TestTheSiteIsBuiltAfterTheTestsHaveEnded(t *testing.T) {
	require.Contains(t, readWorkflows(t)["release.yml"].before("build-site"), "test")
}

func TestTheReleaseWorkflowChecksForAdvisories(t *testing.T) {
	require.Contains(t, readWorkflows(t)["release.yml"].Jobs["build"].targets(t), "vulncheck")
}

func TestAReleaseNeverFallsBackToAnotherGo(t *testing.T) {
	for _, command := range []*exec.Cmd{
		exec.Command("make", "-C", root, "--dry-run", "--old-file=release-deps", "release", "RELEASE_GO=go1.27.999"),
		exec.Command("make", "-C", root, "--dry-run", "--old-file=bin/govulncheck", "vulncheck", "RELEASE_GO=go1.27.999"),
	} {
		command.Env = append(command.Environ(), "GOPROXY=off")
		out, err := command.CombinedOutput()
		require.Error(t, err, "%s", out)
		require.Contains(t, string(out), "go1.27.999 is not available")
	}
}

func TestTheWorkflowInTheManualGivesPullRequestsNoToken(t *testing.T) {
	examples := captures("(?s)```yaml\n(on:.*?)```", read(t, root+"/docs/guides/git.md"))
	require.Len(t, examples, 1)
	require.NotContains(t, examples[0], "pull_request")
}

func TestWorkflowsPassActionlint(t *testing.T) {
	systems.Only(t)
	lint := exec.Command(program(t, "actionlint"))
	lint.Dir = root
	run(t, lint)
}

func TestTheSiteIsBuiltWhereTheWorkflowUploadsIt(t *testing.T) {
	systems.Only(t)
	t.Parallel()
	run(t, exec.Command("make", "-C", root, "site"))
	steps := readWorkflows(t)["release.yml"].Jobs["build-site"].Steps
	require.FileExists(t, filepath.Join(root, steps[len(steps)-1].With["path"], "index.html"))
}
