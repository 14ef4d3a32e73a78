// All groups, and one group with its members and invitations. Changes need `write:access`.

import {
  code,
  dataCard,
  groupLink,
  orDash,
  pagesOf,
  policyIfAllowed,
  userId,
  userLink,
} from './access.js';
import { fetchJson, send } from './api.js';
import {
  badge,
  button,
  card,
  faint,
  form,
  input,
  link,
  make,
  number,
  remark,
  reporting,
  table,
} from './dom.js';
import { paged } from './paging.js';

const state = (group) =>
  group.deleted
    ? badge('deleted', 'bad')
    : group.public
      ? badge('public', 'warn')
      : badge('private');
const tools = (...forms) => make('div', { class: 'tools' }, forms);
const apart = (...sides) =>
  make(
    'div',
    { class: 'line apart' },
    sides.map((side) => make('div', { class: 'line' }, side)),
  );

// Returns a field for one of the policy's names. They are unknown to a token that cannot read the
// policy.
function choice(name, label, names, value) {
  if (!names) return input(name, label, { required: true, value });
  const options = [...new Set([value ?? '', ...names])].map((one) =>
    make('option', { value: one }, one || `${label}…`),
  );
  return make('select', { name, 'aria-label': label, required: true }, options);
}

export async function groupsPage(page, [id]) {
  const policy = await policyIfAllowed();
  const notice = make('div', { id: 'notice' });
  if (id) return groupPage(page, id, policy, notice);

  const create = reporting(notice, async ({ kind }) => {
    location.hash = `#/groups/${(await fetchJson('/v1/groups', { method: 'POST', body: JSON.stringify({ kind: kind.value }) })).id}`;
  });
  const kinds = policy && Object.keys(policy.group ?? {});
  const results = make('div');
  const creating =
    kinds?.length !== 0 &&
    form(create, choice('kind', 'Kind', kinds), make('button', {}, 'Create a group'));
  const opening = form(
    ({ group }) => (location.hash = `#/groups/${group.value.trim()}`),
    input('group', 'Id of a group', { required: true }),
    make('button', { class: 'quiet' }, 'Open'),
  );
  page.append(make('h1', {}, 'Groups'), notice, card(null, tools(creating, opening), results));

  const cells = (group) => [
    groupLink(group),
    group.kind,
    number(group.members_count),
    state(group),
  ];
  const render = (rows) =>
    table(['Group', 'Kind', 'Members', 'State'], rows.map(cells), { id: 'rows' });
  return paged(results, {
    noun: 'group',
    none: 'There is no group yet.',
    render,
    fetchPage: pagesOf('groups', { all: true }),
  });
}

function groupPage(page, id, policy, notice) {
  const body = make('div', { class: 'page' });
  page.append(make('h1', {}, link('#/groups', 'Groups'), faint(' / '), id), notice, body);

  // Returns a listener that sends the request that `describe` returns, and then shows the group
  // again.
  const changing = (describe, done = () => 'Saved.') =>
    reporting(notice, async (fields) => {
      const request = await describe(fields);
      if (!request) return;
      const [method, path, content] = request;
      const response = await send(`/v1/groups/${id}${path}`, {
        method,
        body: JSON.stringify(content),
      });
      await show().catch((error) =>
        body.replaceChildren(remark(`The group cannot be read again: ${error.message}.`)),
      );
      return make('p', { class: 'done', role: 'status' }, done(response));
    });

  async function show() {
    const group = await fetchJson(`/v1/groups/${id}`);
    const grants = policy?.group?.[group.kind];
    const data = dataCard(Object.values(grants ?? {}).flat(), 'group', id);
    const title = [make('b', {}, group.kind), ' ', state(group)];
    if (group.deleted)
      return body.replaceChildren(
        card(null, title, remark('Its data stays until ', code(`shoal group purge ${id}`), '.')),
        data,
      );

    const role = (value) =>
      choice(
        'role',
        'Role',
        grants && Object.keys(grants).filter((name) => name !== 'public'),
        value,
      );
    const publish = changing(
      () =>
        (group.public || confirm('Give everyone the role “public”?')) && [
          'PATCH',
          '',
          { public: !group.public },
        ],
    );
    const end = changing(() => confirm('End all rights in this group for good?') && ['DELETE', '']);
    const actions = [
      button(group.public ? 'Unpublish' : 'Publish', publish, { class: 'quiet' }),
      button('Delete group', end, { class: 'danger' }),
    ];
    body.replaceChildren(
      card(null, apart(title, actions)),
      membersCard(group, role, changing),
      invitationsCard(group, role, changing),
      data,
    );
  }
  return show();
}

function membersCard({ members }, role, changing) {
  async function cells({ user, role: own }) {
    // `/v1/users/ID` would also read all groups of each member.
    const { value } = await fetchJson(`/v1/data/access/profile:${user}?as=document`).catch(
      (error) => ([403, 404].includes(error.status) ? {} : Promise.reject(error)),
    );
    const set = changing((fields) => ['PUT', `/members/${user}`, { role: fields.role.value }]);
    const remove = changing(
      () =>
        confirm('Remove this member? Invitations without an address end, too.') && [
          'DELETE',
          `/members/${user}`,
        ],
    );
    return [
      userLink({ ...value, user }),
      orDash(value?.email),
      form(
        set,
        role(own),
        make('button', { class: 'quiet' }, 'Change'),
        button('Remove', remove, { class: 'danger' }),
      ),
    ];
  }
  const fetchPage = async ({ cursor = 0, limit }) => {
    const end = cursor + limit;
    return {
      rows: await Promise.all(members.slice(cursor, end).map(cells)),
      cursor: end < members.length && end,
      complete: true,
    };
  };
  const results = make('div');
  paged(results, {
    noun: 'member',
    none: 'There is no member yet.',
    fetchPage,
    render: (rows) => table(['Name', 'Verified e-mail', 'Role'], rows, { id: 'rows' }),
  });

  const add = changing(async (fields) => [
    'PUT',
    `/members/${await userId(fields.user.value.trim())}`,
    { role: fields.role.value },
  ]);
  return card(
    'Members',
    tools(
      form(
        add,
        input('user', 'E-mail address or id', { required: true }),
        role(),
        make('button', {}, 'Add'),
      ),
    ),
    results,
  );
}

function invitationsCard({ id, invitations }, role, changing) {
  const invite = changing(
    (fields) => [
      'POST',
      '/invitations',
      { role: fields.role.value, email: fields.email.value.trim() || undefined },
    ],
    (response) => [
      'The code of the invitation is shown only now: ',
      code(`${id}.${JSON.parse(response).secret}`),
    ],
  );
  const cells = (open) => [
    open.email ?? faint('anyone with the code'),
    open.role,
    open.inviter ? userLink({ user: open.inviter }) : faint('an operator or a service'),
    apart(
      new Date(open.expires_at_ms).toLocaleString(),
      button(
        'Withdraw',
        changing(() => ['DELETE', `/invitations/${open.id}`]),
        { class: 'danger' },
      ),
    ),
  ];
  const list =
    invitations.length > 0
      ? table(['For', 'Role', 'By', 'Until'], invitations.map(cells), { id: 'invitations' })
      : faint('No invitation is open.');
  return card(
    'Invitations',
    tools(
      form(
        invite,
        input('email', 'Only for this address (optional)', { type: 'email' }),
        role(),
        make('button', {}, 'Invite'),
      ),
    ),
    list,
  );
}
