// Runs a PostgreSQL server in a directory of its own, for the test of docs/recipes/postgresql.md.

import { execFile, execFileSync } from 'node:child_process';
import { chownSync, existsSync, mkdtempSync, readdirSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { promisify } from 'node:util';

// Debian keeps the programs of the server outside of the PATH.
const DEBIAN = '/usr/lib/postgresql';

export class Postgres {
  static async start() {
    const postgres = new Postgres();
    await postgres.#tool('initdb', '--auth=trust', '--username=shoal', '--encoding=UTF8', '-N');
    await postgres.#control('start');
    return postgres;
  }

  #directory = mkdtempSync(join(tmpdir(), 'shoal-postgres-'));
  #account = {};

  // The variables with which `psql` finds this server. It listens only on a Unix socket.
  env = { PGHOST: this.#directory, PGUSER: 'shoal', PGDATABASE: 'postgres' };

  constructor() {
    // PostgreSQL refuses to run as root.
    if (process.getuid() === 0) {
      const idOfNobody = (option) => Number(execFileSync('id', [option, 'nobody']));
      this.#account = { uid: idOfNobody('-u'), gid: idOfNobody('-g') };
      chownSync(this.#directory, this.#account.uid, this.#account.gid);
    }
  }

  // Ends the server as a crash would, and starts it again.
  crash() {
    return this.#control('restart');
  }

  async stop() {
    await this.#control('stop');
    rmSync(this.#directory, { recursive: true });
  }

  // Returns the rows of a statement, one on each line.
  async sql(statement) {
    const options = { env: { ...process.env, ...this.env }, maxBuffer: Infinity };
    const { stdout } = await promisify(execFile)('psql', ['-XAtc', statement], options);
    return stdout.trim();
  }

  #control(action) {
    const settings = `--options=-c listen_addresses= -k ${this.#directory}`;
    return this.#tool('pg_ctl', action, '--mode=immediate', '--log=log', settings);
  }

  #tool(name, ...args) {
    const versions = existsSync(DEBIAN) ? readdirSync(DEBIAN) : [];
    const PATH = [...versions.map((version) => join(DEBIAN, version, 'bin')), process.env.PATH];
    const env = { PATH: PATH.join(':'), PGDATA: join(this.#directory, 'data') };
    return promisify(execFile)(name, args, { ...this.#account, cwd: this.#directory, env });
  }
}
