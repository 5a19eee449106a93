// Pages of a scan, and the iteration over all of them.

import type { CallOptions } from "./command.js";
import type { Where } from "./filter.js";

export interface PageOptions extends CallOptions {
  filter?: Where;
  /** The number of items in one page. The default is 100. */
  pageSize?: number;
  /** The `cursor` of the previous page. The other options must stay the same. */
  cursor?: string;
}

export interface Page<T> {
  items: T[];
  /** The position of the next page, which may be empty. Undefined after the last page. */
  cursor: string | undefined;
}

export const PAGE_SIZE = 100;

export async function* allItems<T, O extends PageOptions>(
  options: O,
  fetchPage: (options: O) => Promise<Page<T>>,
): AsyncGenerator<T, void> {
  let { cursor } = options;
  do {
    const page = await fetchPage({ ...options, cursor });
    yield* page.items;
    cursor = page.cursor;
  } while (cursor !== undefined);
}
