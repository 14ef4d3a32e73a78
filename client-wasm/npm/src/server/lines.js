// Splits a stream of UTF-8 into lines. Only a line feed ends a line, because other line breaks can
// be in values.

export class Lines {
  #decoder = new TextDecoder();
  #unfinished = '';

  get isInLine() {
    return this.#unfinished !== '';
  }

  // Returns the lines that end in this chunk.
  push(bytes) {
    const lines = this.#decoder.decode(bytes, { stream: true }).split('\n');
    lines[0] = this.#unfinished + lines[0];
    this.#unfinished = lines.pop();
    return lines;
  }
}
