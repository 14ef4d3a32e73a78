"""Other programs for DynamoDB, with only a changed endpoint: the guide, PynamoDB, JavaScript."""

import os
import re
import subprocess
from pathlib import Path

from processes import PROGRAM, GatewayTest
from pynamodb.attributes import NumberAttribute, UnicodeAttribute, VersionAttribute
from pynamodb.exceptions import PutError
from pynamodb.indexes import AllProjection, GlobalSecondaryIndex
from pynamodb.models import Model

HERE = Path(__file__).resolve().parent
DEFAULT_ENDPOINT = "http://127.0.0.1:7398"


class Programs(GatewayTest):
    def test_the_sessions_of_the_guide_print_what_it_shows(self) -> None:
        guide = (HERE / "../../docs/guides/dynamodb.md").read_text()
        tools = HERE / "../../target/dynamodb-tools/bin"
        variables = os.environ | {
            "PATH": f"{Path(PROGRAM).parent}:{tools}:{os.environ['PATH']}",
            "XDG_STATE_HOME": str(self.cluster.directory),
        }
        # The guide's own variables must be enough.
        unset = "unset AWS_REGION AWS_DEFAULT_REGION AWS_ACCESS_KEY_ID AWS_SECRET_ACCESS_KEY\n"
        exports = re.findall(r"^```sh\n(.*?)^```", guide, re.MULTILINE | re.DOTALL)[0]
        self.assertIn(DEFAULT_ENDPOINT, exports)
        exports = exports.replace(DEFAULT_ENDPOINT, self.cluster.endpoint)
        sessions = "".join(re.findall(r"^```console\n(.*?)^```", guide, re.MULTILINE | re.DOTALL))
        steps = re.findall(r"^\$ ((?:.*\\\n)*.*)\n((?:[^$].*\n)*)", sessions, re.MULTILINE)
        self.assertGreater(len(steps), 3)
        for command, output in steps:
            done = subprocess.run(
                ["bash", "-c", unset + exports + command],
                cwd=self.cluster.directory,
                env=variables,
                capture_output=True,
                text=True,
                check=False,
            )
            self.assertEqual((done.returncode, done.stdout), (0, output), done.stderr)

    def test_pynamodb_saves_versions_and_queries_an_index(self) -> None:
        class ByForum(GlobalSecondaryIndex):
            class Meta:
                projection = AllProjection()

            forum = UnicodeAttribute(hash_key=True)
            views = NumberAttribute(range_key=True)

        class Thread(Model):
            class Meta:
                table_name = "Threads"
                host = self.cluster.endpoint
                billing_mode = "PAY_PER_REQUEST"

            subject = UnicodeAttribute(hash_key=True)
            forum = UnicodeAttribute()
            views = NumberAttribute(default=0)
            version = VersionAttribute()
            by_forum = ByForum()

        Thread.create_table(wait=True)
        for subject in ["eels", "cod"]:
            Thread(subject, forum="fish").save()
        outdated = Thread.get("cod")
        Thread.get("cod").update(actions=[Thread.views.add(5)])
        with self.assertRaises(PutError):
            outdated.save()
        popular = Thread.by_forum.query("fish", Thread.views > 0)
        self.assertEqual([thread.subject for thread in popular], ["cod"])

    def test_the_sdk_for_javascript_and_electrodb_work(self) -> None:
        done = subprocess.run(
            ["node", "--test", "sdk.test.mjs"],
            cwd=HERE,
            env=os.environ | {"AWS_ENDPOINT_URL_DYNAMODB": self.cluster.endpoint},
            capture_output=True,
            text=True,
            check=False,
        )
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)
