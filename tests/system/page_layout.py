"""A script that finds faults in the layout of a page in a browser."""

from __future__ import annotations

#: Lists the texts and charts that overlap each other, or that leave their section or the window.
FAULTS = """() => {
  const boxes = [], faults = []
  const add = (name, element, rects) => {
    if (element.closest('.vh, svg text, textarea') || !element.checkVisibility()) return
    const cell = element.closest('td')
    if (cell && getComputedStyle(cell).overflow === 'hidden') return
    const around = (element.closest('section') ?? document.body).getBoundingClientRect()
    for (const box of rects) {
      if (box.left < around.left - 1 || box.right > around.right + 1) faults.push(`${name} leaves its section`)
      boxes.push([name, box])
    }
  }
  const texts = document.createTreeWalker(document.body, NodeFilter.SHOW_TEXT)
  while (texts.nextNode()) {
    const text = texts.currentNode, range = new Range()
    range.selectNode(text)
    if (text.data.trim()) add(text.data, text.parentElement, range.getClientRects())
  }
  for (const svg of document.querySelectorAll('svg')) add(`svg.${svg.classList}`, svg, svg.getClientRects())
  boxes.forEach(([name, a], index) => {
    for (const [other, b] of boxes.slice(0, index)) {
      const width = Math.min(a.right, b.right) - Math.max(a.left, b.left)
      const height = Math.min(a.bottom, b.bottom) - Math.max(a.top, b.top)
      if (width > 1 && height > 1) faults.push(`${name} overlaps ${other}`)
    }
  })
  if (document.documentElement.scrollWidth > innerWidth) faults.push('the page scrolls sideways')
  return faults
}"""
