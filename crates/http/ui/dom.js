// Describes elements and updates the page to match. A string always becomes a text node, never markup.

const SVG_TAGS = new Set(["svg", "path", "line"]);

/** @type {WeakMap<Node, Tree>} */
const shown = new WeakMap();

/**
 * Describes an element. `onclick` and the like are handlers, `style` is an object, and `ref` gets the element after each update.
 * @param {string} name a tag with optional classes, such as `div.card`
 * @param {Props} [props]
 * @param {Child[]} children
 * @returns {Tree}
 */
export function h(name, props = {}, ...children) {
  const [tag, ...classes] = name.split(".");
  return { tag, props: { ...props, class: [...classes, props.class].filter(Boolean).join(" ") || null }, children };
}

/**
 * Makes `children` the content of `parent`. Nodes are reused by position, so focus, selection and scrolling survive a reload.
 * @param {Element} parent
 * @param {Child[]} children
 */
export function render(parent, ...children) {
  const wanted = children.flatMap(flatten);
  while (parent.childNodes.length > wanted.length) parent.lastChild?.remove();
  wanted.forEach((child, index) => {
    const old = parent.childNodes[index];
    const fits = typeof child === "string" ? old instanceof Text : old && shown.get(old)?.tag === child.tag;
    const node = fits ? old : create(child);
    if (!old) parent.append(node);
    else if (node !== old) old.replaceWith(node);
    if (typeof child !== "string") update(/** @type {HTMLElement} */ (node), child);
    else if (node.nodeValue !== child) node.nodeValue = child;
  });
}

/**
 * An absent child becomes an empty text, which keeps its siblings in their positions.
 * @param {Child} child
 * @returns {(Tree | string)[]}
 */
function flatten(child) {
  if (Array.isArray(child)) return child.flatMap(flatten);
  if (child === null || child === undefined || child === false) return [""];
  return [typeof child === "object" ? child : String(child)];
}

/** @param {Tree | string} child */
function create(child) {
  if (typeof child === "string") return document.createTextNode("");
  if (SVG_TAGS.has(child.tag)) return document.createElementNS("http://www.w3.org/2000/svg", child.tag);
  return document.createElement(child.tag);
}

/**
 * @param {HTMLElement} element
 * @param {Tree} tree
 */
function update(element, tree) {
  const before = shown.get(element)?.props ?? {};
  shown.set(element, tree);
  for (const name of Object.keys({ ...before, ...tree.props })) {
    if (name !== "ref" && before[name] !== tree.props[name]) set(element, name, tree.props[name]);
  }
  render(element, tree.children);
  tree.props.ref?.(element);
}

/**
 * @param {HTMLElement} element
 * @param {string} name
 * @param {any} value
 */
function set(element, name, value) {
  if (name.startsWith("on")) Reflect.set(element, name, value ?? null);
  else if (name === "value") {
    if (Reflect.get(element, name) !== value) Reflect.set(element, name, value ?? "");
  } else if (name === "style") {
    // The policy forbids the attribute, but not the style object.
    element.style.cssText = "";
    Object.assign(element.style, value);
  } else if (value === null || value === undefined || value === false) element.removeAttribute(name);
  else element.setAttribute(name, value === true ? "" : String(value));
}

/**
 * An element of `index.html`.
 * @param {string} id
 */
export function byId(id) {
  return /** @type {HTMLElement} */ (document.getElementById(id));
}
