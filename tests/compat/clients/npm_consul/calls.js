// Finds the calls of the client that no check makes.
"use strict";

// Returns the names of all calls, and removes each name when its call is made. A call is an async method of a group of
// endpoints, such as `agent.check`. The other methods are aliases.
function trackCalls(consul) {
  const unused = new Set();
  function track(parent, prefix) {
    for (const [name, group] of Object.entries(parent).filter(([, field]) => field?.consul === consul)) {
      for (const method of Object.getOwnPropertyNames(Object.getPrototypeOf(group))) {
        const call = group[method];
        if (call.constructor.name !== "AsyncFunction") continue;
        unused.add(`${prefix}${name}.${method}`);
        group[method] = (...args) => {
          unused.delete(`${prefix}${name}.${method}`);
          return call.apply(group, args);
        };
      }
      track(group, `${prefix}${name}.`);
    }
  }
  track(consul, "");
  return unused;
}

module.exports = { trackCalls };
