// Orders the requests that change the same cached state.

/** Runs tasks one at a time. Waiting tasks with the same name run only once, so many events cause few requests. */
export class TaskQueue {
  private last = Promise.resolve();
  private readonly waiting = new Map<string, Promise<void>>();

  run(name: string, task: () => Promise<void>) {
    const waiting = this.waiting.get(name);
    if (waiting) return waiting;
    const done = this.push(() => {
      this.waiting.delete(name);
      return task();
    });
    this.waiting.set(name, done);
    return done;
  }

  /** Adds a task that is never merged with another one. */
  push(task: () => Promise<void>) {
    const done = this.last.then(task);
    this.last = done.catch(() => {});
    return done;
  }
}
