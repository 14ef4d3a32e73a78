"""The methods for users and groups. Their results are the JSON of the API
(docs/reference/http.md#groups).

Invariant: all attempts of a change have the same nonce, secret and idempotency key, so it counts
once.
"""

from __future__ import annotations

import secrets
import time
from dataclasses import replace

from ._binding import generator, method
from ._calls import Call
from ._cluster.cluster import Cluster
from ._cluster.failure import error_of
from ._cluster.request import Request
from ._data import Address, Json, each, encode_json
from ._errors import ShoalError
from ._expiry import Duration, whole_seconds
from ._pages import Page, Pages


class Groups:
    """A service needs the grant `read:access` to show and list, and `write:access` for changes."""

    _cluster: Cluster

    @method
    def me(self) -> Call[Json]:
        """Returns the caller's `user`, `issuer` and `email`, which are `None` for a service, and
        its `grants` outside of groups.
        """
        return self._ask(Request("GET", "me"), "grants")

    @method
    def create_group(self, kind: str, *, nonce: str | None = None) -> Call[Json]:
        """Returns a new group with its `id`. That of a service has no members. The same `nonce` of
        32 hex digits gives the same group.

        With `nonce=None`, each call makes another group.
        """
        body = encode_json(
            {"kind": kind, "nonce": secrets.token_hex(16) if nonce is None else nonce}
        )
        return self._ask(Request("POST", "groups", body=body, repeat="counts_once"), "id")

    @method
    def show_group(self, id: str) -> Call[Json]:
        """Returns a group with its `kind`, `members` and `invitations`."""
        return self._ask(Request("GET", _path("groups", id)), "members")

    @method
    def delete_group(self, id: str) -> Call[None]:
        """Deletes a group, but not its data."""
        yield from self._change_group("DELETE", id)

    @method
    def add_member(self, group: str, user: str, role: str) -> Call[None]:
        """Adds a user by its id, or changes its role."""
        yield from self._change_group("PUT", group, "members", user, role=role)

    @method
    def remove_member(self, group: str, user: str) -> Call[None]:
        """Removes a user from a group."""
        yield from self._change_group("DELETE", group, "members", user)

    @method
    def invite(
        self,
        group: str,
        role: str,
        *,
        email: str | None = None,
        expires_in: Duration | None = None,
        uses: int = 1,
    ) -> Call[Json]:
        """Returns the `id` and the `code` of an invitation for `uses` people (up to 500), valid for
        `expires_in` seconds (default and limit: 7 days).

        With `email`, only a user with that verified address can accept it; with `None`, any user
        who has the code.
        """
        secret = secrets.token_hex(16)
        invited = yield from self._change_group(
            "POST",
            group,
            "invitations",
            role=role,
            email=email,
            expires_in=None if expires_in is None else whole_seconds(expires_in),
            uses=uses,
            secret=secret,
        )
        return {"id": invited["id"], "code": f"{group}.{secret}"}

    @generator
    def groups(self, *, user: str | None = None) -> Pages[Json]:
        """Yields all groups with their `members_count`, or those of a user with its `role`."""
        request = (
            Request("GET", "groups", {"all": True})
            if user is None
            else Request("GET", _path("users", user))
        )
        return _Listing(self._cluster, request, "groups")

    @generator
    def users(self, *, search: str | None = None, email: str | None = None) -> Pages[Json]:
        """Yields the `user`, `issuer`, `subject`, `name` and `email` of users who have logged in.
        The `name` is not verified.

        `search` keeps those with that id, or with that text in the name, address or subject.
        `email` keeps those with that address. Without either, it yields all.
        """
        return _Listing(
            self._cluster, Request("GET", "users", {"search": search, "email": email}), "users"
        )

    @method
    def user_id(self, issuer: str, subject: str) -> Call[str]:
        """Returns the id of a user, also before the first login. `issuer` is its name in the
        policy.
        """
        if not isinstance(issuer, str) or not isinstance(subject, str):
            raise ShoalError("config", "the issuer and the subject must be text")
        found = yield from self._ask(
            Request("GET", "users", {"issuer": issuer, "subject": subject}), "users"
        )
        return str(found["users"][0]["user"])

    @method
    def delete_user(self, id: str) -> Call[None]:
        """Deletes the profile of a user, but neither its memberships nor its data."""
        yield from self._cluster.request(
            Request("DELETE", _path("users", id), repeat="counts_once"),
            self._cluster.deadline(),
            bool,
        )

    def _ask(self, request: Request, member: str) -> Call[Json]:
        return self._cluster.request(
            request, self._cluster.deadline(), lambda response: _having(response, member)
        )

    def _change_group(self, verb: str, *parts: str, **content: object) -> Call[Json]:
        request = Request(
            verb,
            _path("groups", *parts),
            body=encode_json(content) if content else b"",
            repeat="counts_once",
        )
        deadline, headers = (
            self._cluster.deadline(),
            {"Shoal-Idempotency-Key": f"{secrets.token_hex(8)}:{time.time_ns() // 1000}"},
        )

        def read(response: Json) -> Json:
            return response if request.is_without_result else _having(response, "id")

        try:
            return (
                yield from self._cluster.request(replace(request, headers=headers), deadline, read)
            )
        except ShoalError as error:
            if error.code != "idempotency_key_refused":
                raise
        # The key's timestamp was not accepted, so nothing was applied. The node now chooses the
        # key.
        return (yield from self._cluster.request(request, deadline, read))


class _Listing(Pages[Json]):
    """Pages whose rows are in `member`, and whose size the node chooses."""

    def __init__(self, cluster: Cluster, first: Request, member: str) -> None:
        super().__init__(
            cluster,
            lambda paging: replace(
                first, parameters={**first.parameters, "cursor": paging["cursor"]}
            ),
            dict,
            None,
            None,
        )
        self.member = member

    def _read(self, page: Json) -> Page[Json]:
        return Page(
            each(_having(page, self.member)[self.member], self.read_row),
            page.get("cursor"),
            True,
            None,
            0,
        )


def _having(response: Json, member: str) -> Json:
    """Returns a response with this member. One without it is the problem `not_found`, or is not
    from a node.
    """
    if member not in response:
        raise error_of(response)
    return response


def _path(*parts: str) -> str:
    return Address.path_of(Address(*parts))
