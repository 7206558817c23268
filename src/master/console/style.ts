/** The console's style sheet, for the light and dark schemes. The browser tests check its contrast with axe-core. */

export const style = `
:root {
  color-scheme: light dark;
  --page: light-dark(#f4f6f8, #0d1319); --card: light-dark(#fff, #151d26); --line: light-dark(#e1e6eb, #27333f);
  --text: light-dark(#16212c, #e3eaf0); --quiet: light-dark(#546474, #9aabbb); --hover: light-dark(#f6f9fb, #1a2430);
  --accent: light-dark(#0b6680, #5ccfe8); --on-accent: light-dark(#fff, #06222a); --track: light-dark(#e4e9ee, #2a3743);
  --peers: light-dark(#0891b2, #22b8d6); --origin: light-dark(#7c3aed, #b197fc);
  font: 14px/1.5 Inter, system-ui, sans-serif;
}
.good { --tone: light-dark(#116b3a, #6fd89a); --fill: light-dark(#22a05b, #35b36f); }
.busy { --tone: light-dark(#0b6680, #5ccfe8); --fill: light-dark(#38b6d8, #22b8d6); }
.warn { --tone: light-dark(#835400, #f3c563); --fill: light-dark(#e5a123, #d9a032); }
.bad { --tone: light-dark(#ac2119, #ff958c); --fill: light-dark(#dc4238, #e5574d); }
.idle { --tone: var(--quiet); --fill: light-dark(#a3b1be, #5b6b7b); }
* { box-sizing: border-box; }
body { margin: 0; color: var(--text); background: var(--page); overflow-wrap: break-word; }
body:has(nav) { display: grid; grid-template: auto 1fr / 13.5rem minmax(0, 1fr); min-height: 100vh; }
a { color: var(--accent); text-underline-offset: .2em; }
.heading p, .banner, .padded, .empty, .list, h2 { overflow-wrap: anywhere; }
td > a:not(.button) { display: inline-block; width: max-content; max-width: min(18rem, 55vw); } td { max-width: 30rem; }
td > a, h3 a, header > a { text-decoration: none; font-weight: 500; } td > a:hover, h3 a:hover, header > a:hover { text-decoration: underline; }
:focus-visible { outline: 2px solid var(--accent); outline-offset: 2px; } main:focus-visible { outline: 0; }
h1, h2, h3, p, dl, dd, ul, figure, pre { margin: 0; }
code, pre { font: .92em/1.6 ui-monospace, "DejaVu Sans Mono", monospace; }
.quiet { color: var(--quiet); }
.skip { position: absolute; left: -100rem; padding: .6rem 1rem; background: var(--card); z-index: 1; } .skip:focus { left: .5rem; top: .5rem; }

nav { grid-row: 1 / 3; display: flex; flex-direction: column; gap: 2px; padding: 1rem .75rem; position: sticky; top: 0; height: 100vh; background: #0f1c26; color: #dbe6ee; }
nav a { display: flex; align-items: center; gap: .7rem; padding: .55rem .7rem; border-radius: .45rem; color: #b4c4d1; text-decoration: none; font-weight: 500; outline-color: #5ccfe8; }
nav a:hover { background: #182a38; color: #fff; } nav a[aria-current=page] { background: #16404f; color: #fff; }
nav a svg { width: 1.2rem; fill: none; stroke: currentColor; stroke-width: 1.8; stroke-linecap: round; stroke-linejoin: round; }
.brand { display: flex; align-items: center; gap: .7rem; padding: .1rem .4rem 1.2rem; font-size: 1.1rem; line-height: 1.2; } .brand svg { width: 2.3rem; flex: none; }
.brand small { display: block; font-size: .85rem; color: #9fb2c1; overflow-wrap: anywhere; }
.foot { margin-top: auto; padding: 0 .7rem; font-size: .85rem; color: #9fb2c1; }
.top { display: flex; align-items: center; gap: 1rem; padding: .7rem 1.75rem; background: var(--card); border-bottom: 1px solid var(--line); }
.top [role=search] { flex: 1; } .top input { width: 100%; max-width: 32rem; background: var(--page); }
#live::before { content: ""; display: inline-block; width: .55rem; height: .55rem; margin-right: .45rem; border-radius: 50%; background: #8494a3; }
#live[aria-pressed=true]::before { background: #22a05b; } #live.bad::before { background: var(--fill); }

main { display: flex; flex-direction: column; gap: 1.1rem; width: 100%; max-width: 92rem; padding: 1.4rem 1.75rem 3rem; }
main > [role=status] { display: grid; gap: .5rem; } main > [role=status]:empty { display: none; }
.heading { display: flex; flex-wrap: wrap; align-items: center; justify-content: space-between; gap: .75rem; }
h1 { font-size: 1.5rem; font-weight: 650; letter-spacing: -.015em; overflow-wrap: anywhere; } .heading p { color: var(--quiet); margin-top: .15rem; }
.heading .parent { margin: 0; } .parent a { font-weight: 500; }
.actions, .filter { display: flex; flex-wrap: wrap; align-items: center; gap: .5rem; } td .actions { justify-content: end; flex-wrap: nowrap; }
.banner { padding: .7rem 1rem; border: 1px solid #d9a032; border-radius: .6rem; background: color-mix(in srgb, #e5a123 12%, var(--card)); }
.columns { display: grid; grid-template-columns: repeat(auto-fit, minmax(min(28rem, 100%), 1fr)); gap: 1.1rem; align-items: start; }
.card, .tiles > div, .verdict { background: var(--card); border: 1px solid var(--line); border-radius: .7rem; box-shadow: 0 1px 2px #0f1c260d; }
.card { overflow: hidden; } .card > header { display: flex; flex-wrap: wrap; align-items: center; justify-content: space-between; gap: .5rem; padding: .8rem 1.1rem; border-bottom: 1px solid var(--line); }
h2 { font-size: 1rem; font-weight: 600; } h3 { font-size: 1rem; font-weight: 500; overflow-wrap: anywhere; }
.empty { padding: 1.4rem 1.1rem; color: var(--quiet); } .padded { display: grid; gap: .9rem; padding: 1.1rem; justify-items: start; }
.padded .facts { padding: 0; } .inset { padding: 1rem 1.1rem; }
.verdict { display: flex; align-items: baseline; flex-wrap: wrap; gap: .3rem .8rem; padding: .85rem 1.1rem; border-left: 4px solid var(--fill); } .verdict b { font-size: 1.1rem; color: var(--tone); }
.tiles { display: grid; grid-template-columns: repeat(auto-fit, minmax(10.5rem, 1fr)); gap: 1.1rem; }
.tiles > div { padding: .85rem 1.1rem; } dt { color: var(--quiet); }
dt a { color: inherit; text-decoration: none; } dt a::after { content: " ›" / ""; } dt a:hover { color: var(--accent); }
.tiles b { display: block; font-size: 1.55rem; font-weight: 620; letter-spacing: -.02em; font-variant-numeric: tabular-nums; }
.facts { display: grid; gap: .45rem; padding: 1rem 1.1rem; } .facts > div { display: grid; grid-template-columns: 10rem 1fr; gap: 1rem; } .facts dd { overflow-wrap: anywhere; }
.list { list-style: none; padding: 0; } .list li { display: grid; gap: .45rem; padding: .8rem 1.1rem; } .list li + li { border-top: 1px solid var(--line); }
.row { display: flex; align-items: baseline; gap: .7rem; } .row > :nth-child(2) { flex: 1; min-width: 0; overflow-wrap: anywhere; } .row > .quiet:last-child { white-space: nowrap; }

.list .wait { grid-template-columns: 9rem minmax(0, 1fr) auto; gap: .8rem; } .wait > div:nth-child(2) { display: grid; gap: .2rem; overflow-wrap: anywhere; }
.message { font-weight: 550; } .when { text-align: right; white-space: nowrap; } .wait .actions { gap: .4rem 1rem; margin-top: .25rem; } .note { color: var(--tone); }
p code { color: var(--text); }

.scroll { overflow-x: auto; outline-offset: -2px; } table { width: 100%; border-collapse: collapse; }
th, td { padding: .6rem .7rem; text-align: left; } th:first-child, td:first-child { padding-left: 1.1rem; } th:last-child, td:last-child { padding-right: 1.1rem; }
th { font-size: .85rem; font-weight: 500; color: var(--quiet); white-space: nowrap; } td { border-top: 1px solid var(--line); } tbody tr:hover { background: var(--hover); }
.number { text-align: right; white-space: nowrap; font-variant-numeric: tabular-nums; } .number + :not(.number) { padding-left: 2rem; } time { white-space: nowrap; }
th a { color: inherit; text-decoration: none; } th a:hover, th[aria-sort$=ending] a { color: var(--text); } th a::after { content: "↕" / ""; margin-left: .3rem; }
th[aria-sort=ascending] a::after { content: "↑" / ""; } th[aria-sort=descending] a::after { content: "↓" / ""; }
.choices { display: flex; flex-wrap: wrap; gap: .35rem; } .card > .choices { padding: .7rem 1.1rem; border-bottom: 1px solid var(--line); }
.choices a { padding: .15rem .65rem; border: 1px solid var(--line); border-radius: 1rem; color: var(--text); text-decoration: none; white-space: nowrap; } .choices a:hover { border-color: var(--accent); }
.choices [aria-current=true] { border-color: var(--accent); box-shadow: inset 0 0 0 1px var(--accent); font-weight: 600; }
.dot { display: inline-block; width: .55rem; height: .55rem; margin-right: .4rem; border-radius: 50%; background: var(--fill); }
.pager { display: flex; justify-content: end; gap: 1rem; padding: .7rem 1.1rem; border-top: 1px solid var(--line); }
.badge { display: inline-block; padding: .05rem .55rem; border-radius: 1rem; font-size: .85rem; font-weight: 550; white-space: nowrap; color: var(--tone); background: color-mix(in srgb, var(--fill) 14%, var(--card)); }
.bar { display: grid; grid-template-columns: minmax(5rem, 1fr) minmax(11rem, auto); align-items: center; gap: .7rem; font-variant-numeric: tabular-nums; }
.bar svg { width: 100%; height: .55rem; border-radius: .3rem; background: var(--track); } .bar rect { fill: var(--fill); } .bar .arriving { fill: var(--peers); opacity: .4; } .bar > span { color: var(--quiet); white-space: nowrap; }
td:has(> .bar) { width: 24rem; } td .regions { grid-template-columns: minmax(10rem, auto) minmax(5rem, 1fr) minmax(11rem, auto); } td:has(.regions) { width: 40%; max-width: none; }
.regions { display: grid; grid-template-columns: auto minmax(5rem, 1fr) auto; align-items: center; gap: .3rem .8rem; white-space: nowrap; } .regions .bar { display: contents; }

.chart { display: grid; grid-template-columns: auto minmax(0, 1fr); gap: .6rem; padding: 1.3rem 1.1rem .9rem; font-size: .85rem; color: var(--quiet); }
.chart svg { width: 100%; height: 9.5rem; overflow: visible; } .chart svg * { vector-effect: non-scaling-stroke; }
.axis { display: flex; flex-direction: column; justify-content: space-between; margin: -.65em 0; text-align: right; }
.chart .times { grid-column: 2; height: 1.4rem; margin-top: -.6rem; fill: currentColor; } .readout { fill: transparent; } .readout:hover { fill: color-mix(in srgb, var(--text) 12%, transparent); }
.grid { stroke: var(--line); } .peers { --series: var(--peers); } .origin { --series: var(--origin); }
.area { fill: color-mix(in srgb, var(--series) 20%, var(--card)); } .line { fill: none; stroke: var(--series); stroke-width: 2; stroke-linejoin: round; }
figcaption { grid-column: 2; display: flex; justify-content: space-between; gap: 1rem; } .legend { display: flex; flex-wrap: wrap; gap: 0 1.2rem; color: var(--text); }
.key::before { content: ""; display: inline-block; width: .7em; height: .7em; margin-right: .4em; border-radius: 2px; background: var(--series); }

button, .button, input, select { font: inherit; color: var(--text); background: var(--card); border: 1px solid light-dark(#c5ced7, #3d4c5a); border-radius: .45rem; padding: .38rem .8rem; }
button, .button, td > .button { font-weight: 500; cursor: pointer; text-decoration: none; white-space: nowrap; } .button { display: inline-block; } td .button, li .button { padding: .15rem .65rem; }
button:hover, .button:hover { border-color: var(--accent); } .primary { color: var(--on-accent); background: var(--accent); border-color: var(--accent); }
label { display: grid; gap: .3rem; width: 100%; font-weight: 500; } label input { width: 100%; font-weight: 400; }
pre { width: 100%; padding: .75rem 1rem; border-radius: .45rem; background: #0f1c26; color: #dbe6ee; white-space: pre-wrap; overflow-wrap: anywhere; }
.sign-in { max-width: 27rem; margin: 14vh auto 0; } .sign-in form { display: grid; gap: 1rem; padding: 1.6rem; } .sign-in .brand { padding: 0; font-size: 1.3rem; }

@media (max-width: 50rem) {
  body:has(nav) { display: block; } nav { position: static; height: auto; flex-flow: row wrap; } .brand { width: 100%; padding-bottom: .5rem; } .foot { display: none; }
  nav a { gap: .4rem; padding: .45rem .55rem; } nav a svg { display: none; }
  main, .top { padding-inline: .9rem; } .facts > div { grid-template-columns: 1fr; gap: 0; } .row { flex-wrap: wrap; } .list .wait { grid-template-columns: 1fr; gap: .3rem; } .when { text-align: left; }
}
`;
